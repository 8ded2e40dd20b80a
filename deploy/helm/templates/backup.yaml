{{- /* `--reuse-values` hides values.yaml if the release began with an older chart, so the defaults are here. */}}
{{- $backup := .Values.backup | default dict }}
{{- if and $backup.url $backup.claim }}
{{- fail "set either backup.url or backup.claim, not both" }}
{{- else if or $backup.url $backup.claim }}
{{- $client := dict "root" . "values" $backup "path" "backup" }}
apiVersion: batch/v1
kind: CronJob
metadata:
  # At most 52 characters.
  name: {{ .Release.Name | trunc 45 }}-backup
  labels: {{- include "quorate.backupLabels" . | nindent 4 }}
spec:
  schedule: {{ $backup.schedule | default "0 3 * * *" | quote }}
  timeZone: {{ $backup.timeZone | default "Etc/UTC" | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A backup fails if a leader stops meanwhile.
      backoffLimit: 4
      # A job that never ends would hold up all later ones.
      activeDeadlineSeconds: {{ $backup.deadlineSeconds | default 21600 | int }}
      template:
        metadata:
          labels: {{- include "quorate.backupLabels" . | nindent 12 }}
          annotations: {{- $backup.podAnnotations | default dict | toYaml | nindent 12 }}
        spec:
          restartPolicy: Never
          {{- include "quorate.pod" . | nindent 10 }}
          containers:
            - name: backup
              {{- include "quorate.container" . | nindent 14 }}
              args:
                - backup
                - {{ $backup.url | default "/var/backups/quorate" | quote }}
                - --keep={{ $backup.keep | default 7 | int }}
                {{- include "quorate.clientOptions" $client | nindent 16 }}
              env: {{- include "quorate.clientVariables" $client | trim | nindent 16 }}
              {{- with $backup.secret }}
              envFrom:
                - secretRef:
                    name: {{ quote . }}
              {{- end }}
              resources: {{- $backup.resources | default dict | toYaml | nindent 16 }}
              volumeMounts:
                - name: secrets
                  mountPath: /run/secrets/quorate
                {{- if $backup.claim }}
                - name: backups
                  mountPath: /var/backups
                {{- end }}
          volumes:
            {{- include "quorate.secrets" . | nindent 12 }}
            {{- with $backup.claim }}
            - name: backups
              persistentVolumeClaim:
                claimName: {{ quote . }}
            {{- end }}
{{- else if or $backup.secret $backup.schedule }}
{{- fail "backups have no destination: set backup.url or backup.claim" }}
{{- end }}
