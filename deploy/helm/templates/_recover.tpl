{{/* Refuses a recovery that is not prepared, and any other upgrade in the middle of one. */}}
{{- define "quorate.checkRecover" -}}
{{- $job := dict "root" . "command" "recover" }}
{{- $request := include "quorate.request" $job | fromJson }}
{{- $isStopped := not (include "quorate.installedBootstrap" .) }}
{{- range $name, $state := include "quorate.installedJobs" $job | fromJson }}
{{- if eq $state "Running" }}
{{- fail (printf "the Job %s is still recovering a node. Wait for it, or delete it" $name) }}
{{- else if and $isStopped (not $request) }}
{{- fail (printf (print "the recovery with the Job %s hasn't ended, so some survivors may not be recovered. Ask for it again as "
  "recover.%d. To start the nodes as they are, delete its Jobs") $name $.Release.Revision) }}
{{- end }}
{{- end }}
{{- if $request }}
{{- $_ := set $job "request" $request }}
{{- include "quorate.checkSurvivors" $job }}
{{- include "quorate.checkStopped" $job }}
{{- end }}
{{- end }}

{{/* Takes `root` and the `request`. The Jobs run one after another, so a mistake that only the second one found would come too late. */}}
{{- define "quorate.checkSurvivors" -}}
{{- if not (and .request.survivors .request.lost) }}
{{- fail "set both recover.survivors, the numbers of the pods whose volumes are left, and recover.lost, the ids of all other nodes" }}
{{- end }}
{{- $name := .root.Release.Name }}
{{- $nodes := include "quorate.nodes" .root | int }}
{{- $claims := include "quorate.installedClaims" .root | fromJson }}
{{- range .request.survivors }}
{{- $claim := get $claims (toString .) }}
{{- if gt (int .) $nodes }}
{{- fail (printf "recover.survivors has pod %v, but `nodes` is %d" . $nodes) }}
{{- else if or (not $claim) (dig "metadata" "deletionTimestamp" "" ($claim | default dict)) }}
{{- fail (printf "recover.survivors has pod %v, but its claim data-%s-%v is deleted" . $name .) }}
{{- else if and (has . $.request.lost) (le (int .) (include "quorate.bootstrapCount" $.root | int)) }}
{{- fail (printf "pod %v runs node %v, so it can't be in both recover.survivors and recover.lost" . .) }}
{{- end }}
{{- end }}
{{- if lt (add (len .request.survivors) (len .request.lost)) $nodes }}
{{- fail (printf (print "recover.survivors and recover.lost name fewer than the %d nodes. Add the missing ones, or lower `nodes` if the "
  "last pods have never joined") $nodes) }}
{{- end }}
{{- /* `quorate recover` refuses while a lost node answers, but by then all pods are stopped. */}}
{{- range $number, $pod := include "quorate.installedPods" .root | fromJson }}
{{- if and (not (has $number (toStrings $.request.survivors))) (eq (include "quorate.podState" $pod) "ready") }}
{{- fail (printf "pod %s-%s is ready, so it isn't lost. Add it to recover.survivors" $name $number) }}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes the same as quorate.requestOption. No node may run, and no lost one may ever start with its old data. */}}
{{- define "quorate.checkStopped" -}}
{{- $release := .root.Release }}
{{- $kubectl := printf "\n    kubectl --namespace %s delete" $release.Namespace }}
{{- $steps := list }}
{{- if lookup "apps/v1" "StatefulSet" $release.Namespace $release.Name }}
{{- $steps = append $steps (printf "%s statefulset %s --cascade=foreground" $kubectl $release.Name) }}
{{- else }}
{{- range include "quorate.installedPods" .root | fromJson }}
{{- $steps = append $steps (printf "%s pod %s" $kubectl .metadata.name) }}
{{- end }}
{{- end }}
{{- range $number, $claim := include "quorate.installedClaims" .root | fromJson }}
{{- if not (has $number (toStrings $.request.survivors)) }}
{{- $steps = append $steps (printf "%s pvc %s" $kubectl $claim.metadata.name) }}
{{- end }}
{{- end }}
{{- $options := include "quorate.requestOption" . }}
{{- if and (not .root.Values.clusterDomain) (include "quorate.installedBootstrap" .root) }}
{{- $domain := include "quorate.domain" .root | trimPrefix (printf ".%s.svc." $release.Namespace) }}
{{- $options = printf "%s --set clusterDomain=%s" $options ($domain | default "none") }}
{{- end }}
{{- $options = print $options (include "quorate.nodesOption" .root) }}
{{- $warning := "a recovery gives up whatever only the lost nodes had." }}
{{- if $steps }}
{{- fail (printf "%s Stop all nodes, and delete the volumes of the lost ones:\n%s\n\nThen repeat the upgrade with this instead:\n\n    %s\n"
  $warning (join " &&" $steps) $options) }}
{{- else if .request.isDraft }}
{{- fail (printf "%s To confirm it, repeat the upgrade with this instead:\n\n    %s\n" $warning $options) }}
{{- end }}
{{- end }}

{{/*
The number of the first pod. That is 2 in a recovery that none of the bootstrap nodes has survived: pod 1 would find them all empty, and
create a new cluster. The next upgrade starts it.
*/}}
{{- define "quorate.firstPod" -}}
{{- $survivors := (include "quorate.request" (dict "root" . "command" "recover") | fromJson).survivors }}
{{- $first := empty $survivors | ternary 1 2 }}
{{- range $survivors }}
{{- if le (int .) (include "quorate.bootstrapCount" $ | int) }}
{{- $first = 1 }}
{{- end }}
{{- end }}
{{- $first }}
{{- end }}
