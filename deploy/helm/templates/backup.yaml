{{- /* `--reuse-values` hides values.yaml if the release began with an older chart, so the defaults are here. */}}
{{- $backup := .Values.backup | default dict }}
{{- if and $backup.url $backup.claim }}
{{- fail "set either backup.url or backup.claim, not both" }}
{{- else if or $backup.url $backup.claim }}
{{- $arguments := list (include "quorate.backupPlace" $backup) (printf "--keep=%d" ($backup.keep | default 7 | int)) }}
{{- $job := dict "root" . "command" "backup" "arguments" $arguments "values" $backup }}
apiVersion: batch/v1
kind: CronJob
metadata:
  # At most 52 characters.
  name: {{ .Release.Name | trunc 45 }}-backup
  labels: {{- include "quorate.jobLabels" $job | nindent 4 }}
spec:
  schedule: {{ $backup.schedule | default "0 3 * * *" | quote }}
  timeZone: {{ $backup.timeZone | default "Etc/UTC" | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A backup fails if a leader stops meanwhile.
      backoffLimit: 4
      # After exit code 3 the backup is complete, and only an old one can't be deleted. Another try would just add a backup.
      podFailurePolicy:
        rules:
          - action: FailJob
            onExitCodes: {operator: In, values: [3]}
      # A job that never ends would hold up all later ones.
      activeDeadlineSeconds: {{ $backup.deadlineSeconds | default 21600 | int }}
      template: {{- include "quorate.backupPod" $job | nindent 8 }}
{{- else if or $backup.secret $backup.schedule }}
{{- fail "backups have no destination: set backup.url or backup.claim" }}
{{- end }}
