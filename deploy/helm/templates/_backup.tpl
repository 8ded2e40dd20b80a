{{/* The account of the backup and restore Jobs. The chart creates it if it has annotations. */}}
{{- define "quorate.backupAccount" -}}
{{- with (.Values.backup).serviceAccount }}
{{- .name | default (empty .annotations | ternary "" (printf "%s-backup" $.Release.Name)) }}
{{- end }}
{{- end }}

{{/* Where the backups are, as a pod sees it. Takes values like those of `backup`. */}}
{{- define "quorate.backupPlace" -}}
{{ .url | default "/var/backups/quorate" }}
{{- end }}

{{/* The pod of a backup or a restore. Takes `root`, the `command`, its `arguments`, and `values` like those of `backup`. */}}
{{- define "quorate.backupPod" -}}
{{- $client := dict "root" .root "values" .values "path" "backup" }}
{{- $ca := .values.caBundle | default dict }}
{{- if and $ca.secret $ca.configMap }}
{{- fail "set either backup.caBundle.secret or backup.caBundle.configMap, not both" }}
{{- else if and $ca.key (not (or $ca.secret $ca.configMap)) }}
{{- fail "backup.caBundle.key has no effect without backup.caBundle.secret or backup.caBundle.configMap" }}
{{- else if and (or $ca.secret $ca.configMap) (hasKey (.values.env | default dict) "AWS_CA_BUNDLE") }}
{{- fail "remove backup.env.AWS_CA_BUNDLE: backup.caBundle sets it" }}
{{- end -}}
metadata:
  labels: {{- include "quorate.jobLabels" . | nindent 4 }}
  annotations: {{- .values.podAnnotations | default dict | toYaml | nindent 4 }}
spec:
  restartPolicy: Never
  {{- with include "quorate.backupAccount" .root }}
  serviceAccountName: {{ quote . }}
  {{- end }}
  {{- include "quorate.pod" .root | nindent 2 }}
  containers:
    - name: {{ .command }}
      {{- include "quorate.container" .root | nindent 6 }}
      args:
        {{- prepend .arguments .command | toYaml | nindent 8 }}
        {{- include "quorate.clientOptions" $client | nindent 8 }}
      env:
        {{- include "quorate.clientVariables" $client | trim | nindent 8 }}
        {{- if or $ca.secret $ca.configMap }}
        - name: AWS_CA_BUNDLE
          value: /run/secrets/bucket/ca.crt
        {{- end }}
      {{- with .values.secret }}
      envFrom:
        - secretRef:
            name: {{ quote . }}
      {{- end }}
      resources: {{- .values.resources | default dict | toYaml | nindent 8 }}
      volumeMounts:
        - name: secrets
          mountPath: /run/secrets/quorate
        {{- if .values.claim }}
        - name: backups
          mountPath: /var/backups
          readOnly: {{ eq .command "restore" }}
        {{- end }}
        {{- if or $ca.secret $ca.configMap }}
        - name: bucket
          mountPath: /run/secrets/bucket
        {{- end }}
  volumes:
    {{- include "quorate.secrets" .root | nindent 4 }}
    {{- with .values.claim }}
    - name: backups
      persistentVolumeClaim:
        claimName: {{ quote . }}
    {{- end }}
    {{- if or $ca.secret $ca.configMap }}
    - name: bucket
      {{- if $ca.secret }}
      secret:
        secretName: {{ quote $ca.secret }}
      {{- else }}
      configMap:
        name: {{ quote $ca.configMap }}
      {{- end }}
        # Only this key, since a server's secret also has its private key.
        items:
          - key: {{ $ca.key | default "ca.crt" | quote }}
            path: ca.crt
    {{- end }}
{{- end }}
