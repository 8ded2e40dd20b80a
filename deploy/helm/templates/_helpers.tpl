{{- define "quorate.labels" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{/* Takes `root` and a Job's `command`. Another name keeps its pods out of the services, the disruption budget and the nodes' spread. */}}
{{- define "quorate.jobLabels" -}}
app.kubernetes.io/name: quorate-{{ .command }}
app.kubernetes.io/instance: {{ .root.Release.Name }}
{{- end }}

{{- define "quorate.bootstrapCount" -}}
{{- with (include "quorate.settings" . | fromJson).bootstrap }}{{ splitList "," . | len }}
{{- else }}{{ int .Values.bootstrapNodes }}
{{- end }}
{{- end }}

{{/* Takes the value of QUORATE_EXISTING. Gives "true" if the server takes it for that, or nothing. */}}
{{- define "quorate.isOn" -}}
{{- if has (toString . | lower) (list "true" "t" "yes" "y" "on" "1") }}true{{ end }}
{{- end }}

{{/* What follows POD.SERVICE in the names of pods. An upgrade keeps it unless asked, since certificates depend on it. */}}
{{- define "quorate.domain" -}}
{{- $installed := include "quorate.installedBootstrap" . | splitList ":" | first }}
{{- $short := printf "%s-1.%s-nodes" .Release.Name .Release.Name }}
{{- if and (not .Values.clusterDomain) (hasPrefix $short $installed) }}
{{- trimPrefix $short $installed }}
{{- else if ne (toString .Values.clusterDomain) "none" }}
{{- printf ".%s.svc.%s" .Release.Namespace (.Values.clusterDomain | default "cluster.local") }}
{{- end }}
{{- end }}

{{/* `settings` as JSON, with one spelling of each key, and values as variables have them. */}}
{{- define "quorate.settings" -}}
{{- $all := dict }}
{{- range $key, $value := .Values.settings }}
{{- if kindIs "slice" $value }}
{{- $value = join "," $value }}
{{- else if not (kindIs "string" $value) }}
{{- $value = toJson $value }}
{{- end }}
{{- $_ := set $all ($key | lower | replace "-" "_") $value }}
{{- end }}
{{- toJson $all }}
{{- end }}

{{/* The variables that come from the chart and from `settings`. None depends on `nodes`, so scaling restarts no pod. */}}
{{- define "quorate.variables" -}}
{{- $domain := include "quorate.domain" . }}
{{- $rest := printf "%s-nodes%s:7101" .Release.Name $domain }}
{{- $peer := printf "%s-%%d.%s" .Release.Name $rest }}
{{- $peers := list }}
{{- range untilStep 1 (add1 .Values.bootstrapNodes | int) 1 }}
{{- $peers = append $peers (printf $peer .) }}
{{- end }}
{{- /* The token is not random, since `helm template` would change it at each run, and a reinstalled release keeps its volumes. */}}
{{- $all := dict
  "bootstrap" (join "," $peers)
  "token" (printf "%s/%s" .Release.Namespace .Release.Name)
  "announce_peer" (printf "$(POD).%s" $rest)
  "data_dir" "/var/lib/quorate/node-$(QUORATE_NODE)"
  "requirepass_file" "/run/secrets/quorate/password"
  "password_file" "/run/secrets/quorate/password"
  "peers_secret_file" "/run/secrets/quorate/cluster.secret"
}}
{{- /* Unsets the image's 0.0.0.0, so that the node takes the IP family of its name. Only the full name is in the pod's /etc/hosts. */}}
{{- if $domain }}
{{- $_ := set $all "bind" "" }}
{{- end }}
{{- /* If the first pod loses its volume, it asks these for its cluster. They needn't exist. */}}
{{- if eq (int .Values.bootstrapNodes) 1 }}
{{- $_ := set $all "join" (list (printf $peer 2) (printf $peer 3) | join ",") }}
{{- end }}
{{- range $key, $value := mergeOverwrite $all (include "quorate.settings" . | fromJson) }}
- name: QUORATE_{{ upper $key }}
  value: {{ quote $value }}
{{- end }}
{{- end }}

{{/* What the pods of nodes, Jobs and relays have in common. */}}
{{- define "quorate.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
imagePullSecrets: {{- toYaml .Values.imagePullSecrets | nindent 2 }}
nodeSelector: {{- toYaml .Values.nodeSelector | nindent 2 }}
tolerations: {{- toYaml .Values.tolerations | nindent 2 }}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- end }}

{{- define "quorate.container" -}}
image: {{ required "set `image` to the image that you have pushed: deploy/README.md" .Values.image | quote }}
# Puts the last error into the pod's status, where the check of a scale-in reads it.
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: ["ALL"]
{{- end }}

{{- define "quorate.secrets" -}}
- name: secrets
  secret:
    secretName: {{ .Values.secret | default .Release.Name }}
    defaultMode: 288 # 0440
{{- end }}

{{/* How a command reaches the nodes. Takes `root`, the command's own `values`, and their `path` for errors. */}}
{{- define "quorate.clientOptions" -}}
{{- $settings := include "quorate.settings" .root | fromJson -}}
- --addr={{ .values.address | default (printf "%s:6379" .root.Release.Name) }}
{{- if $settings.tls_ports | default "" | nospace | splitList "," | has "client" }}
- --tls
{{- with $settings.tls_authority }}
- --cacert={{ . }}
{{- end }}
{{- if or .values.certificate (eq ($settings.tls_client_certificates | default "") "required") }}
- --cert={{ .values.certificate | default $settings.tls_certificate | required (printf "set %s.certificate" .path) | replace "{id}" "1" }}
- --key={{ .values.key | default $settings.tls_key | required (printf "set %s.key" .path) | replace "{id}" "1" }}
{{- end }}
{{- end }}
{{- end }}

{{/* A command's login, and its own `env`. Takes the same as quorate.clientOptions. */}}
{{- define "quorate.clientVariables" -}}
{{- $login := dict "QUORATE_PASSWORD_FILE" "/run/secrets/quorate/password" }}
{{- range $key, $value := pick (include "quorate.settings" .root | fromJson) "user" "password" "password_file" }}
{{- $_ := set $login (printf "QUORATE_%s" (upper $key)) $value }}
{{- end }}
{{- range $name, $value := mergeOverwrite $login (.values.env | default dict) }}
- name: {{ $name }}
  value: {{ quote $value }}
{{- end }}
{{- end }}
