{{/* Takes a quantity such as 1.5Gi, and gives its bytes. The API server may spell one differently from the values. */}}
{{- define "quorate.bytes" -}}
{{- $units := dict "" 1 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 }}
{{- $unit := regexFind "[A-Za-z]*$" (toString .) }}
{{- mulf (toString . | trimSuffix $unit) (get $units $unit) | ceil | int64 }}
{{- end }}

{{/* Kubernetes allows no change of volumeClaimTemplates, and wouldn't apply one to existing claims. */}}
{{- define "quorate.checkVolumes" -}}
{{- range lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name | dig "spec" "volumeClaimTemplates" list }}
{{- $size := $.Values.storage.size }}
{{- $bytes := include "quorate.bytes" $size | int64 }}
{{- $growth := sub $bytes (include "quorate.bytes" .spec.resources.requests.storage) }}
{{- $class := .spec.storageClassName | default "" }}
{{- $kubectl := printf "\n    kubectl --namespace %s" $.Release.Namespace }}
{{- $orphan := printf "%s delete statefulset %s --cascade=orphan\n" $kubectl $.Release.Name }}
{{- with include "quorate.nodesOption" $ }}
{{- $orphan = printf "%s\nThe upgrade then also needs%s, which only the StatefulSet knows now.\n" $orphan . }}
{{- end }}
{{- if or (lt $growth 0) (ne $class ($.Values.storage.className | default "")) }}
{{- fail (printf (print "volumes can't shrink or change their class: set storage.size=%v and storage.className=%q again. To change only "
  "future volumes, run this, which stops no pod, and repeat the upgrade:\n%s") .spec.resources.requests.storage $class $orphan) }}
{{- else if gt $growth 0 }}
{{- $steps := "" }}
{{- $patch := dict "spec" (dict "resources" (dict "requests" (dict "storage" $size))) | toJson }}
{{- range include "quorate.installedClaims" $ | fromJson }}
{{- if lt (include "quorate.bytes" .spec.resources.requests.storage | int64) $bytes }}
{{- $steps = printf "%s%s patch pvc %s --patch '%s' &&" $steps $kubectl .metadata.name $patch }}
{{- end }}
{{- end }}
{{- fail (printf (print "Helm can't enlarge volumes from %v to %s by itself. Run this, which stops no pod, and repeat the upgrade:\n%s%s")
  .spec.resources.requests.storage $size $steps $orphan) }}
{{- end }}
{{- end }}
{{- end }}

{{/* For the archives of `quorate backup -` and `restore -`. They could fill the data volume, and would stay there after a kill. */}}
{{- define "quorate.temporaryVolume" -}}
- name: tmp
{{- with .Values.storage.temporarySize }}
  ephemeral:
    volumeClaimTemplate:
      spec:
        accessModes: ["ReadWriteOnce"]
        {{- with $.Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote . }}
{{- else }}
  # Without a sizeLimit, since Kubernetes enforces that by evicting the pod.
  emptyDir: {}
{{- end }}
{{- end }}
