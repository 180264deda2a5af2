#!/bin/sh
# Restarts the pods one after the other, so that they get a new image, new settings or renewed certificates. It stops a pod only
# while the other nodes are a quorum, and otherwise waits. You may interrupt it at any time, and run it again.
#
# All arguments are passed to kubectl, as in: sh restart-pods.sh -n NAMESPACE --context CONTEXT
set -eu
pods="{{ pods | join(' ') }}"
probe=$(dirname "$0")/image/probe.py
nl='
'

fail() {
  echo "restart-pods.sh: $1" >&2
  exit 1
}

# The options of kubectl are kept as one text, because a function does not see the script's arguments.
options=$(printf '%s\n' "$@")
kube() (
  set -f
  IFS=$nl
  exec kubectl $options "$@"
)

# Prints True if the pod is ready, and is not being deleted.
readiness() {
  kube get pod "$1" -o jsonpath='{.metadata.deletionTimestamp}{.status.conditions[?(@.type=="Ready")].status}'
}

# The probe is sent to the pod, because the one in an older image does not know all questions.
ask() {
  kube exec -i "$1" -c node -- python - "$2" <"$probe"
}

# Prints the line of a text in which a pod says why it takes no part. kubectl may have printed warnings before that line. Fails
# if there is none, which means that the pod could not be asked.
own_answer() {
  printf '%s\n' "$1" | grep -E -m 1 '^the (pod|node) is |^Error from server \(NotFound\): pods '
}

# Being ready is not enough: a node is also ready while it is cut off from the others, or far behind them.
takes_part() {
  ready=$(readiness "$1") || return
  [ "$ready" = True ] || { echo "the pod is not ready" >&2; return 1; }
  ask "$1" write
}
{% if own %}
# The other members belong to other operators, so only the node itself can tell how they are.
can_be_spared() {
  ready=$(readiness "$1") || return
  [ "$ready" != True ] || ask "$1" spare
}
{%- else %}
can_be_spared() {
  others=0 causes='' has_failed=''
  for other in $pods; do
    [ "$other" != "$1" ] || continue
    if said=$(takes_part "$other" 2>&1); then
      others=$((others + 1))
      continue
    fi
    if ! cause=$(own_answer "$said"); then
      cause=${said##*"$nl"} has_failed=yes
    fi
    causes="$causes; $other: $cause"
  done
  [ "$others" -ge {{ quorum }} ] && return
  if [ -n "$has_failed" ]; then
    # These pods may be healthy, so do not send the operator to the command that stops them all.
    echo "not all other pods can be asked$causes" >&2
  else
    echo "$others of the other pods take part, and a quorum is {{ quorum }}$causes; README.txt says how to restart without one" >&2
  fi
  return 1
}
{%- endif %}

# Unlike a deletion, an eviction respects the disruption budget, and so a drain of a machine that happens at the same time.
evict() {
  can_be_spared "$1" || return
  printf '{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "%s"} }' "$1" |
    kube create --raw "/api/v1/namespaces/$namespace/pods/$1/eviction" -f - >/dev/null
}

# Repeats a command until it succeeds, and shows each new reason why it does not.
wait_for() {
  what=$1 shown=
  shift
  until reason=$("$@" 2>&1); do
    line="waiting $what${reason:+: }${reason%%"$nl"*}"
    [ "$line" = "$shown" ] || echo "$line"
    shown=$line
    sleep 2
  done
}

describe() {
  kube get statefulset ridethrough -o jsonpath="$1"
}

# Until the controller has seen the latest change, it would create the pods as they were.
change_is_seen() {
  [ "$(describe '{.status.observedGeneration}')" = "$(describe '{.metadata.generation}')" ]
}
{% if not own and quorum == pods | length %}
fail "this cluster needs every node for a quorum; README.txt says how to restart it"
{%- endif %}
[ -r "$probe" ] || fail "$probe is missing; run this script in the folder that \`ridethrough cluster deploy\` wrote"
namespace=$(describe '{.metadata.namespace}')
[ "$(describe '{.spec.updateStrategy.type}')" = OnDelete ] ||
  fail "Kubernetes restarts these pods by itself; mend the StatefulSet as docs/how-to/upgrade-a-cluster.md says"
wait_for "for Kubernetes' controller" change_is_seen

# Pods that are down come first, because the restart may be what they need. They may also stay down, so nothing waits for them.
down='' working=''
for pod in $pods; do
  if takes_part "$pod" 2>/dev/null; then working="$working $pod"; else down="$down $pod"; fi
done
for pod in $down; do
  wait_for "to stop $pod" evict "$pod"
  echo "$pod took no part, and is being replaced"
done
for pod in $working; do
  wait_for "to stop $pod" evict "$pod"
  wait_for "for $pod to take part" takes_part "$pod"
  echo "$pod is restarted"
done
for pod in $down; do
  wait_for "for $pod to take part; all pods that worked are restarted" takes_part "$pod"
done
echo "all pods are restarted"
