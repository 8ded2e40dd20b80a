{{/* These templates take `root`, a relay's `name`, its `values`, and their `path` for errors. */}}

{{/* Another name keeps these pods out of the services, the disruption budget and the spread of the nodes. */}}
{{- define "quorate.relayLabels" -}}
app.kubernetes.io/name: quorate-relay
app.kubernetes.io/instance: {{ .root.Release.Name }}
app.kubernetes.io/component: {{ quote .name }}
{{- end }}

{{- define "quorate.checkRelay" -}}
{{- $env := .values.env | default dict }}
{{- if not (regexMatch "^[a-z0-9]([a-z0-9_]{0,61}[a-z0-9])?$" .name) }}
{{- fail (printf "%s: name a relay with 1 to 63 lower-case letters, digits and underscores, but no underscore at either end" .path) }}
{{- else if not .values.secret }}
{{- fail (printf "set %s.secret to an existing secret that has PostgreSQL's URL" .path) }}
{{- else if contains "://" .values.secret }}
{{- fail (printf "%s.secret is the name of a secret: put the URL into that secret's key `url`" .path) }}
{{- else if hasKey $env "QUORATE_POSTGRES_URL" }}
{{- fail (printf "remove %s.env.QUORATE_POSTGRES_URL: the URL comes from %s.secret" .path .path) }}
{{- else if and (hasKey $env "QUORATE_PASSWORD") (not (hasKey $env "QUORATE_PASSWORD_FILE")) }}
{{- fail (printf "%s.env.QUORATE_PASSWORD has no effect: put the password into a secret, and set QUORATE_PASSWORD_FILE" .path) }}
{{- else if and .values.allow (not .values.install) }}
{{- fail (printf "%s.allow has no effect without %s.install=true" .path .path) }}
{{- else if ne (empty .values.certificate) (empty .values.key) }}
{{- fail (printf "set both %s.certificate and %s.key, or neither" .path .path) }}
{{- end }}
{{- end }}

{{/* What the installation and the relay have in common. */}}
{{- define "quorate.relayContainer" -}}
{{ include "quorate.container" .root }}
env:
  - name: POD_IP
    valueFrom:
      fieldRef:
        fieldPath: status.podIP
  - name: QUORATE_POSTGRES_URL
    valueFrom:
      secretKeyRef:
        name: {{ quote .values.secret }}
        key: {{ .values.secretKey | default "url" | quote }}
  {{- if .values.install }}
  # Not an argument, which an image of 0.4.0 would refuse.
  - name: QUORATE_REVOKE_UNLISTED
    value: "true"
  {{- end }}
  {{- include "quorate.clientVariables" . | trim | nindent 2 }}
resources: {{- .values.resources | default dict | toYaml | nindent 2 }}
volumeMounts:
  - name: secrets
    mountPath: /run/secrets/quorate
  {{- if .values.files }}
  - name: postgres
    mountPath: /run/secrets/postgres
  {{- end }}
{{- end }}
