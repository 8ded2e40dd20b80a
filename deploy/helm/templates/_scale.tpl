{{/* `kubectl scale` and autoscalers change the number of pods without Helm. The annotation quorate/nodes has the last upgrade's `nodes`. */}}

{{/* The number of the StatefulSet's last pod, or 0 if it wants none. */}}
{{- define "quorate.installedNodes" -}}
{{- $spec := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name | dig "spec" dict }}
{{- if $spec.replicas }}{{ add (dig "ordinals" "start" 1 $spec) $spec.replicas -1 }}{{ else }}0{{ end }}
{{- end }}

{{/*
Who owns the StatefulSet's `replicas`, as JSON: `isOurs`, and the names of `others`. `isServerSide` says how the chart was applied. Its
manager is told by another field, since not every tool calls itself "helm".
*/}}
{{- define "quorate.scaleOwners" -}}
{{- $found := dict "others" list }}
{{- range lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name | dig "metadata" "managedFields" list }}
{{- $fields := dig "fieldsV1" "f:spec" dict . }}
{{- if hasKey $fields "f:serviceName" }}
{{- $_ := set $found "isOurs" (or $found.isOurs (hasKey $fields "f:replicas")) }}
{{- $_ := set $found "isServerSide" (or $found.isServerSide (eq .operation "Apply")) }}
{{- else if hasKey $fields "f:replicas" }}
{{- $_ := set $found "others" (append $found.others .manager | uniq) }}
{{- end }}
{{- end }}
{{- toJson $found }}
{{- end }}

{{/* The number of nodes after this upgrade. Use it instead of `nodes`: the StatefulSet keeps its own number unless another is asked for. */}}
{{- define "quorate.nodes" -}}
{{- $nodes := int .Values.nodes }}
{{- $live := include "quorate.installedNodes" . | int }}
{{- $applied := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name | dig "metadata" "annotations" "quorate/nodes" "" }}
{{- $isKept := eq $applied (toString $nodes) }}
{{- /* Earlier charts left no annotation. A lower `nodes` can't be applied anyway before nodes are removed, and a higher one may be new. */}}
{{- if not $applied }}
{{- $owners := include "quorate.scaleOwners" . | fromJson }}
{{- $isKept = and $owners.others (not $owners.isOurs) (gt $live $nodes) }}
{{- end }}
{{- /* A way back to the same `nodes` changes no value. It shows in the pods beyond that number. */}}
{{- if and $isKept (gt $live $nodes) }}
{{- $pods := include "quorate.installedPods" . | fromJson }}
{{- $isKept = false }}
{{- if not (include "quorate.overrides" (dict "root" . "name" "forceScaleIn")) }}
{{- range untilStep (add1 $nodes | int) (add1 $live | int) 1 }}
{{- $isKept = or $isKept (ne (get $pods (toString .) | default dict | include "quorate.podState") "removed") }}
{{- end }}
{{- end }}
{{- end }}
{{- $isForced := include "quorate.overrides" (dict "root" . "name" "forceNodes") }}
{{- /* Fewer pods than bootstrapNodes are a stopped cluster, not a smaller one. */}}
{{- if and $isKept (not $isForced) (ge $live (int .Values.bootstrapNodes)) }}{{ $live }}{{ else }}{{ $nodes }}{{ end }}
{{- end }}

{{/* For steps that delete the StatefulSet: gives the option that keeps its number of pods, after a space, if `nodes` doesn't. */}}
{{- define "quorate.nodesOption" -}}
{{- $nodes := include "quorate.nodes" . | int }}
{{- if ne $nodes (int .Values.nodes) }} --set nodes={{ $nodes }}{{ end }}
{{- end }}

{{- define "quorate.replicas" -}}
{{- sub (include "quorate.nodes" . | add1) (include "quorate.firstPod" .) }}
{{- end }}

{{/* The conflict would fail the upgrade after it has changed other objects. A chart can't see --force-conflicts, hence the override. */}}
{{- define "quorate.checkScale" -}}
{{- $owners := include "quorate.scaleOwners" . | fromJson }}
{{- if and $owners.isServerSide $owners.others (not (include "quorate.overrides" (dict "root" . "name" "forceNodes"))) }}
{{- $replicas := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name | dig "spec" "replicas" 0 | int }}
{{- $wanted := include "quorate.replicas" . | int }}
{{- if ne $replicas $wanted }}
{{- $live := include "quorate.installedNodes" . | int }}
{{- $otherwise := "" }}
{{- if and (lt $live (int .Values.nodes)) (ge $live (int .Values.bootstrapNodes)) }}
{{- $otherwise = printf "To leave the pods as they are, set `nodes` to %d. " $live }}
{{- end }}
{{- fail (printf (print "%s has set the number of pods to %d, so Helm can't just change it to %d. %sTo give it back to Helm, repeat the "
  "upgrade with this added:\n\n    --force-conflicts --set forceNodes=%d\n")
  (join " and " $owners.others) $replicas $wanted $otherwise .Release.Revision) }}
{{- end }}
{{- end }}
{{- end }}
