{{/* Refuses an upgrade that could cost a quorum. `lookup` finds nothing at an installation, or without an API server. */}}
{{- define "quorate.checkUpgrade" -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- $first := include "quorate.installedBootstrap" $ | splitList "," | len }}
{{- if and (ne $first (int $.Values.bootstrapNodes)) (not (include "quorate.settings" $ | fromJson).bootstrap) }}
{{- fail (printf "bootstrapNodes can't be changed: set it to %d again" $first) }}
{{- end }}

{{- /* Counting pods is not enough: the chart knows neither the number of replicas nor the members that have no pod. */}}
{{- $ready := .status.readyReplicas | default 0 }}
{{- range untilStep (add1 $.Values.nodes | int) (add1 .spec.replicas | int) 1 }}
{{- $pod := printf "%s-%d" $.Release.Name . }}
{{- $state := include "quorate.podState" (lookup "v1" "Pod" $.Release.Namespace $pod) }}
{{- if and (ne $state "removed") (ne (int $.Values.forceScaleIn) $.Release.Revision) }}
{{- fail (printf "pod %s may still hold replicas, so deleting it could cost the quorum. Run `quorate nodes remove ID`, and wait until the pod has exited. If it can't run and `quorate nodes` lists none of the pods that go, add --set forceScaleIn=%d" $pod $.Release.Revision) }}
{{- end }}
{{- if eq $state "ready" }}
{{- $ready = sub $ready 1 }}
{{- end }}
{{- end }}

{{- /* Kubernetes begins a rolling update with the last pod, even if another one is down. */}}
{{- if and (lt (int64 $ready) (min .spec.replicas $.Values.nodes)) (not $.Values.upgradeUnready) }}
{{- fail "a node is not ready, so restarting another could cost the quorum. Wait for it, or add --set upgradeUnready=true" }}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes a pod. Gives "ready", "removed" if its node said so when it last exited, or nothing. */}}
{{- define "quorate.podState" -}}
{{- range dig "status" "containerStatuses" list . }}
{{- if eq .name "quorate" }}
{{- $exit := (.state).terminated | default (.lastState).terminated | default dict }}
{{- if .ready }}ready
{{- else if regexMatch "(?m)^quorate: .*was removed from (this|the) cluster" ($exit.message | default "") }}removed
{{- end }}
{{- end }}
{{- end }}
{{- end }}
