{{- define "quorate.labels" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{/* The peer address of a pod. Takes the root, and the pod's name. */}}
{{- define "quorate.peer" -}}
{{ index . 1 }}.{{ (index . 0).Release.Name }}-nodes:7101
{{- end }}

{{/* The variables that come from the chart and from `settings`. */}}
{{- define "quorate.variables" -}}
{{- $peers := list }}
{{- range untilStep 1 (add1 .Values.bootstrapNodes | int) 1 }}
{{- $peers = append $peers (include "quorate.peer" (list $ (printf "%s-%d" $.Release.Name .))) }}
{{- end }}
{{- $all := dict
  "bootstrap" $peers
  "announce_peer" (include "quorate.peer" (list . "$(POD)"))
  "data_dir" "/var/lib/quorate/node-$(QUORATE_NODE)"
  "requirepass_file" "/run/secrets/quorate/password"
  "password_file" "/run/secrets/quorate/password"
  "peers_secret_file" "/run/secrets/quorate/cluster.secret"
}}
{{- range $key, $value := mergeOverwrite $all .Values.settings }}
- name: QUORATE_{{ $key | upper | replace "-" "_" }}
  {{- if kindIs "slice" $value }}
  value: {{ join "," $value | quote }}
  {{- else if kindIs "string" $value }}
  value: {{ quote $value }}
  {{- else }}
  value: {{ toJson $value | quote }}
  {{- end }}
{{- end }}
{{- end }}
