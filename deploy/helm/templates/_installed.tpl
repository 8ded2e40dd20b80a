{{/* What the API server has of the release. `lookup` finds nothing without one, as under `helm template`. */}}

{{/* Takes `root`, and the `kind` and name `prefix` of objects. Gives those named PREFIX-NUMBER, as JSON by their number. */}}
{{- define "quorate.numbered" -}}
{{- $found := dict }}
{{- range (lookup "v1" .kind .root.Release.Namespace "").items }}
{{- $number := trimPrefix (printf "%s-" $.prefix) .metadata.name }}
{{- if and (ne $number .metadata.name) (regexMatch "^[1-9][0-9]*$" $number) }}
{{- $_ := set $found $number . }}
{{- end }}
{{- end }}
{{- toJson $found }}
{{- end }}

{{/* The pods of the nodes. They outlive a StatefulSet that was deleted with --cascade=orphan. */}}
{{- define "quorate.installedPods" -}}
{{- $found := dict }}
{{- range $number, $pod := include "quorate.numbered" (dict "root" . "kind" "Pod" "prefix" .Release.Name) | fromJson }}
{{- if eq (dig "metadata" "labels" "app.kubernetes.io/name" "" $pod) "quorate" }}
{{- $_ := set $found $number $pod }}
{{- end }}
{{- end }}
{{- toJson $found }}
{{- end }}

{{- define "quorate.installedClaims" -}}
{{- include "quorate.numbered" (dict "root" . "kind" "PersistentVolumeClaim" "prefix" (printf "data-%s" .Release.Name)) }}
{{- end }}

{{/* Takes `root` and a `command`. Gives the state of each of its Jobs, as JSON by their name: "Running", "Complete" or "Failed". */}}
{{- define "quorate.installedJobs" -}}
{{- $labels := include "quorate.jobLabels" . | fromYaml }}
{{- $found := dict }}
{{- range (lookup "batch/v1" "Job" .root.Release.Namespace "").items }}
{{- if deepEqual $labels (pick (.metadata.labels | default dict) "app.kubernetes.io/name" "app.kubernetes.io/instance") }}
{{- $state := "Running" }}
{{- range dig "status" "conditions" list . }}
{{- if and (eq .status "True") (has .type (list "Complete" "Failed")) }}
{{- $state = .type }}
{{- end }}
{{- end }}
{{- $_ := set $found .metadata.name $state }}
{{- end }}
{{- end }}
{{- toJson $found }}
{{- end }}

{{/* QUORATE_BOOTSTRAP of the StatefulSet, or in an upgrade without it, of one of its pods. */}}
{{- define "quorate.installedBootstrap" -}}
{{- $pod := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name | dig "spec" "template" dict }}
{{- if and (not $pod) .Release.IsUpgrade }}
{{- $pod = include "quorate.installedPods" . | fromJson | values | first | default dict }}
{{- end }}
{{- range dig "spec" "containers" list $pod }}
{{- range .env }}
{{- if eq .name "QUORATE_BOOTSTRAP" }}{{ .value }}{{ end }}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes a pod. Gives "ready", "removed" if its node said so when it last exited, or nothing. */}}
{{- define "quorate.podState" -}}
{{- range dig "status" "containerStatuses" list . }}
{{- if eq .name "quorate" }}
{{- $exit := (.state).terminated | default (.lastState).terminated | default dict }}
{{- if .ready }}{{ if not $.metadata.deletionTimestamp }}ready{{ end }}
{{- else if regexMatch "(?m)^quorate: .*was removed from (this|the) cluster" ($exit.message | default "") }}removed
{{- end }}
{{- end }}
{{- end }}
{{- end }}
