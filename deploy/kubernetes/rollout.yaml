# Brings the cluster in bank.yaml to that file's pod template, and then to the release of the image.
# See deploy/README.md#roll-out-a-change. Start it with: kubectl replace --force -f rollout.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: bank-rollout
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: bank-rollout
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [bank], verbs: [get]}
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  - {apiGroups: [""], resources: [pods], resourceNames: [bank-1, bank-2, bank-3, bank-4, bank-5], verbs: [delete]}
  - {apiGroups: [""], resources: [pods/eviction], resourceNames: [bank-1, bank-2, bank-3, bank-4, bank-5], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: bank-rollout
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: bank-rollout}
subjects:
  - {kind: ServiceAccount, name: bank-rollout}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: bank-rollout
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: bank}
  ingress:
    - ports: [{port: admin}]
      from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: bank-rollout}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: bank-rollout
data:
  # Chooses the next step from the StatefulSet ($set), the list of its pods, and the output of `lockstep cluster status`
  # ($cluster, or null).
  next_step.jq: |
    def is_staying: .metadata.deletionTimestamp == null;
    def is_ready: is_staying and any(.status.conditions[]?; .type == "Ready" and .status == "True");
    def is_running: any(.status.containerStatuses[]?; .state.running);
    def is_old: .metadata.labels["controller-revision-hash"] != $set.status.updateRevision;

    # A member counts as a voter unless there is a leader, and the leader's number of voters agrees with the roles.
    ([$cluster.members[]? | select(.role == "learner" and .node <= $set.spec.replicas)]
      | if $cluster.leader > 0 and $set.spec.replicas - length >= $cluster.voters then . else [] end) as $learners
    | def learner: .metadata.name as $name | $learners[] | select("bank-\(.node)" == $name);
      def is_learner: any(learner; true);
      def has_status: .metadata.name as $name | any($cluster.members[]?; "bank-\(.node)" == $name and .error == null);
      # A learner's pod is never ready, so its own status must show that it runs.
      def is_up: if is_learner then is_staying and is_running and any(learner; .error == null and .state != "catching_up")
        else is_ready end;
      def is_failing: (is_up | not) and any(.status.containerStatuses[]?; .restartCount > 0 or (.state.running | not));

    ($set.spec.replicas - ($learners | length)) as $voters
    | ([.items[] | select(is_ready and (is_learner | not))] | length) as $ready_voters
    | ([.items[] | select(is_up)] | length) as $up
    | [.items[] | select(is_old and is_staying)] as $old
    | [.items[] | select((is_old | not) and is_failing)] as $failing
    # A pod that is not ready can go if it has no vote, or if its vote does not decide whether there is a quorum.
    # Without a quorum, a silent member may have lost its files, and hold the only state.
    | [$old[] | select((is_up | not) and (is_learner or (is_running | not) or ($ready_voters == 0 and has_status)
        or 2 * $ready_voters > $voters))] as $sick
    | [$old[] | select(is_learner)] as $old_learners
    | if $set.status.observedGeneration != $set.metadata.generation then "wait the StatefulSet has changed"
      elif any($cluster.members[]?; .reason == "files_gone") then
        "wait a member's files are gone, and its memory may hold the only state; run `lockstep recover`"
      elif $failing != [] then "wait \($failing[0].metadata.name) does not run with the new template yet"
      elif $sick != [] then "delete \($sick[0].metadata.name)"
      elif $ready_voters == 0 and $old != [] then
        "wait \($old[0].metadata.name) does not answer; delete that pod unless its log says that its files are gone"
      elif $up < $set.spec.replicas then "wait only \($up) of \($set.spec.replicas) members are ready"
      elif $old == [] then "finish"
      elif $old_learners != [] then "delete \($old_learners[-1].metadata.name)"
      elif $learners != [] and $voters < 3 then
        "wait the quorum needs each of the \($voters) voters; run `lockstep cluster add \($learners[0].node)` to promote the learner"
      elif all(.items[]; is_ready) then "evict \($old[-1].metadata.name)"
      elif $cluster.reachable < $voters then "wait only \($cluster.reachable) of \($voters) voters answer"
      # With a learner, the PodDisruptionBudget refuses to evict any voter. So no drain can take a second one meanwhile.
      else "delete \($old[-1].metadata.name)" end
  rollout.sh: |
    set -euo pipefail
    account=/var/run/secrets/kubernetes.io/serviceaccount
    echo "Authorization: Bearer $(<$account/token)" >/tmp/header
    pods=api/v1/namespaces/$NAMESPACE/pods

    api() {
      curl --silent --show-error --fail --max-time 30 --cacert $account/ca.crt --header @/tmp/header \
        "https://kubernetes.default.svc/$1" "${@:2}"
    }

    next_step() {
      local set list cluster
      set=$(api "apis/apps/v1/namespaces/$NAMESPACE/statefulsets/bank") || return
      list=$(api "$pods?labelSelector=app.kubernetes.io/name=bank") || return
      # The command fails for an unhealthy cluster, and prints nothing if it cannot ask the members.
      cluster=$(lockstep cluster status --json) || true
      jq --raw-output --argjson set "$set" --argjson cluster "${cluster:-null}" --from-file /etc/rollout/next_step.jq <<<"$list"
    }

    wanted=$(api "apis/apps/v1/namespaces/$NAMESPACE/statefulsets/bank" | jq -r '.spec.template.spec.containers[0].image')
    own=$(api "$pods?fieldSelector=metadata.name=$HOSTNAME" | jq -r '.items[0].spec.containers[0].image')
    if [[ $own != "$wanted" ]]; then
      echo "the Job has the image $own, but the StatefulSet has $wanted; set the same image in both" >&2
      exit 2
    fi

    # A member of lockstep 0.6 gets the token only if it is named.
    replicas=$(api "apis/apps/v1/namespaces/$NAMESPACE/statefulsets/bank" | jq -r .spec.replicas)
    for ((node = 4; node <= replicas; node++)); do LOCKSTEP_ADMIN+=" https://bank-$node.bank.$NAMESPACE.svc:9001"; done

    last=
    while step=$(next_step || echo "wait the API server does not answer"); [[ $step != finish ]]; do
      [[ $step == "$last" ]] || echo "${step/#wait /waiting: }"
      last=$step
      name=${step#* }

      # A refused request is tried again. The PodDisruptionBudget refuses an eviction during a drain.
      case $step in
        delete*) api "$pods/$name" --request DELETE --output /dev/null || true ;;
        evict*) api "$pods/$name/eviction" --output /dev/null \
          --json "{\"apiVersion\": \"policy/v1\", \"kind\": \"Eviction\", \"metadata\": {\"name\": \"$name\"}}" || true ;;
      esac
      sleep 2
    done

    executable=$(readlink /usr/local/bin/app)
    release=${executable##*-}
    [[ $release != "$CONFIRMED_RELEASE" ]] || exec lockstep upgrade "$release" --confirm
    exec lockstep upgrade "$release"
---
apiVersion: batch/v1
kind: Job
metadata:
  name: bank-rollout
spec:
  # Each step is safe to repeat.
  backoffLimit: 3
  activeDeadlineSeconds: 3600
  podFailurePolicy:
    rules:
      # A wrong image, or a release that cannot take over the data or lacks its confirmation.
      - {action: FailJob, onExitCodes: {operator: In, values: [1, 2, 4]}}
      - {action: Ignore, onPodConditions: [{type: DisruptionTarget}]}
  template:
    metadata:
      labels: {app.kubernetes.io/name: bank-rollout}
    spec:
      serviceAccountName: bank-rollout
      restartPolicy: Never
      enableServiceLinks: false
      terminationGracePeriodSeconds: 1
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: rollout
          image: bank:1  # The same image as in bank.yaml.
          command: [bash, /etc/rollout/rollout.sh]
          env:
            # The number of a release that may widen access. It confirms no other release.
            - {name: CONFIRMED_RELEASE, value: ""}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            # Any member may be restarting. The script adds the members after the third.
            - name: LOCKSTEP_ADMIN
              value: >-
                https://bank-1.bank.$(NAMESPACE).svc:9001
                https://bank-2.bank.$(NAMESPACE).svc:9001
                https://bank-3.bank.$(NAMESPACE).svc:9001
            - {name: LOCKSTEP_ADMIN_CA_FILE, value: /etc/bank/ca.crt}
            - {name: LOCKSTEP_ADMIN_TOKEN_FILE, value: /etc/bank/token}
          resources:
            requests: {cpu: 100m, memory: 64Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: script, mountPath: /etc/rollout, readOnly: true}
            - {name: secrets, mountPath: /etc/bank, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: script
          configMap: {name: bank-rollout}
        # 288 is the mode 0440.
        - name: secrets
          projected:
            defaultMode: 288
            sources:
              - secret: {name: bank, items: [{key: token, path: token}]}
              - secret: {name: bank-tls, items: [{key: ca.crt, path: ca.crt}]}
        - name: tmp
          emptyDir: {}
