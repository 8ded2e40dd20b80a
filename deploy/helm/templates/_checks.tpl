{{/* Refuses an upgrade that could cost a quorum or data, or that Kubernetes would refuse halfway. */}}
{{- define "quorate.checkUpgrade" -}}
{{- /* A new release may find pods and Jobs that an uninstalled one has left. */}}
{{- if or .Release.IsUpgrade (lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name) }}
{{- include "quorate.checkRecover" . }}
{{- include "quorate.checkRestore" . }}
{{- include "quorate.checkNames" . }}
{{- include "quorate.checkVolumes" . }}
{{- include "quorate.checkPods" . }}
{{- include "quorate.checkScale" . }}
{{- end }}
{{- end }}

{{/* A first pod that would create a second cluster on an empty volume lets no other join. */}}
{{- define "quorate.checkGrowth" -}}
{{- if and (eq (include "quorate.bootstrapCount" . | int) 1) (gt (include "quorate.nodes" . | int) 1) }}
{{- $isSet := (include "quorate.settings" . | fromJson).existing | include "quorate.isOn" }}
{{- $steps := "upgrade with --set nodes=1,settings.existing=true, which restarts the pod, and raise nodes when it is ready again" }}
{{- /* Kubernetes restarts pod 1 only when the new pods are ready, and they would wait for that restart. */}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- $isRunning := "" }}
{{- range (first .spec.template.spec.containers).env }}
{{- if eq .name "QUORATE_EXISTING" }}{{ $isRunning = include "quorate.isOn" .value }}{{ end }}
{{- end }}
{{- if and (not $isRunning) (eq (add (dig "spec" "ordinals" "start" 1 .) .spec.replicas | int) 2) }}
{{- fail (print "a single node takes two upgrades to grow. First " $steps) }}
{{- end }}
{{- end }}
{{- if not $isSet }}
{{- fail (print "a cluster that has grown from one node needs --set settings.existing=true. For a new one, prefer bootstrapNodes=3. Or "
  "install it with nodes=1, " $steps) }}
{{- end }}
{{- end }}
{{- end }}

{{- define "quorate.checkNames" -}}
{{- with include "quorate.installedBootstrap" . }}
{{- $count := splitList "," . | len }}
{{- if eq $count (include "quorate.bootstrapCount" $ | int) }}
{{- else if (include "quorate.settings" $ | fromJson).bootstrap }}
{{- fail (printf "the nodes in settings.bootstrap can't be changed: set it to %s again" .) }}
{{- else }}
{{- fail (printf "bootstrapNodes can't be changed: set it to %d again" $count) }}
{{- end }}
{{- else }}
{{- if and (not .Values.clusterDomain) (include "quorate.installedClaims" . | fromJson) }}
{{- fail (print "neither the StatefulSet nor a pod is left to tell the nodes' names. Add --set clusterDomain=cluster.local, or "
  "clusterDomain=none if QUORATE_BOOTSTRAP in `helm get manifest` has names without .svc") }}
{{- end }}
{{- end }}
{{- end }}

{{- define "quorate.checkPods" -}}
{{- $pods := include "quorate.installedPods" . | fromJson }}
{{- $first := 1 }}
{{- $last := 0 }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- $first = dig "spec" "ordinals" "start" 1 . | int }}
{{- $last = add $first .spec.replicas -1 }}
{{- else }}
{{- /* A new StatefulSet adopts these, and then deletes or restarts them as the old one would. */}}
{{- range keys $pods }}
{{- $last = max $last . }}
{{- end }}
{{- end }}

{{- $nodes := include "quorate.nodes" . | int }}
{{- $isUnready := false }}
{{- range untilStep $first (add1 $last | int) 1 }}
{{- $state := get $pods (toString .) | default dict | include "quorate.podState" }}
{{- $isForced := include "quorate.overrides" (dict "root" $ "name" "forceScaleIn") }}
{{- if le . $nodes }}
{{- $isUnready = or $isUnready (ne $state "ready") }}
{{- /* Counting pods is not enough: the chart knows neither the number of replicas nor the members that have no pod. */}}
{{- else if and (ne $state "removed") (not $isForced) }}
{{- fail (printf (print "pod %s-%d may still hold replicas, so deleting it could cost the quorum. Run `quorate nodes remove ID`, and wait "
  "until the pod has exited. If it can't run and `quorate nodes` lists none of the pods that go, add --set forceScaleIn=%d")
  $.Release.Name . $.Release.Revision) }}
{{- end }}
{{- end }}

{{- /* Kubernetes begins a rolling update with the last pod, even if another one is down. */}}
{{- if and $last (not (include "quorate.overrides" (dict "root" . "name" "upgradeUnready"))) $isUnready }}
{{- fail (printf (print "a node is not ready, so restarting another could cost the quorum. Wait for it, or add --set upgradeUnready=%d, "
  "which is the revision of this upgrade and counts for no other") .Release.Revision) }}
{{- end }}
{{- end }}
