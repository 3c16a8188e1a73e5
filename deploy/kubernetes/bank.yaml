# Three members of the application "bank", for Kubernetes 1.32 or newer. deploy/README.md shows how to create the
# secrets and the cluster. For another application, replace every "bank".
apiVersion: v1
kind: ConfigMap
metadata:
  name: bank
data:
  # A member reads this file when it starts. `app serve --dump-config --all` describes the keys.
  node.toml: |
    [node]
    listen = "0.0.0.0:7070"
    admin = "0.0.0.0:9001"
    monitoring = "0.0.0.0:9100"

    [http]
    listen = "0.0.0.0:8080"

    [clients]
    forward = true
    credentials = "/etc/bank/secrets/credentials"
    certificate = "/etc/bank/tls/tls.crt"
    certificate_key = "/etc/bank/tls/tls.key"

    [admin]
    token_file = "/etc/bank/secrets/token"
    # For tokens with names and roles, add this file to the Secret. See docs/guides/deployment.md#operators.
    # operators = "/etc/bank/secrets/operators"
    certificate = "/etc/bank/tls/tls.crt"
    certificate_key = "/etc/bank/tls/tls.key"

    [backup]
    token_file = "/etc/bank/secrets/backup.token"

    [cluster]
    name = "bank"
    listen = "0.0.0.0:7100"
    key_file = "/etc/bank/secrets/cluster.key"
    # This value suits network volumes. See docs/guides/operations.md#sizing.
    election_ms = 1000

    [log]
    format = "json"
---
# Gives each member the name bank-ID.bank.NAMESPACE.svc.
apiVersion: v1
kind: Service
metadata:
  name: bank
  labels: {app.kubernetes.io/name: bank}
spec:
  clusterIP: None
  # A member is not ready until there is a leader, and an election needs these names.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: bank}
  ports:
    - {name: native, port: 7070}
    - {name: http, port: 8080}
    - {name: peer, port: 7100}
    - {name: admin, port: 9001}
    - {name: monitoring, port: 9100}
---
# The address for clients. Each member forwards them to the leader. For clients outside the cluster, add
# `type: LoadBalancer` and `externalTrafficPolicy: Local`, which keeps their addresses.
apiVersion: v1
kind: Service
metadata:
  name: bank-clients
spec:
  # While no member is ready, a running one still tells its clients why. A client retries a pod that does not answer.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: bank}
  ports:
    - {name: native, port: 7070}
    - {name: http, port: 8080}
---
# A drain or a rollout takes a member only while all others count toward the quorum. A learner is never ready,
# so no drain takes a voter until the learner is promoted or its pod is gone from the StatefulSet.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: bank
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: bank}
---
# Only members can reach the peer and admin ports. Traffic between members is not encrypted; see SECURITY.md.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: bank
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: bank}
  ingress:
    - ports: [{port: native}, {port: http}, {port: monitoring}]
    - ports: [{port: peer}, {port: admin}]
      from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: bank}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: bank
spec:
  serviceName: bank
  # Changing this number does not change the Raft membership. See deploy/README.md#grow-to-five-members.
  replicas: 3
  # The number in a pod's name is its node ID.
  ordinals: {start: 1}
  # No member becomes ready alone, so the pods must start together.
  podManagementPolicy: Parallel
  # A RollingUpdate ignores the PodDisruptionBudget, and can end the quorum. The Job in rollout.yaml replaces the pods.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {app.kubernetes.io/name: bank}
  template:
    metadata:
      labels: {app.kubernetes.io/name: bank}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: bank}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        # If this profile denies io_uring, the node uses epoll.
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: node
          image: bank:1  # Built from deploy/container/Containerfile.
          command: [app, serve, --config, /etc/bank/config/node.toml, --data, /data]
          # This ConfigMap decides what a member does with an empty volume. It exists only while you create the cluster
          # or replace a member. Without it, such a member fails to start, so lost volumes never form a second cluster.
          envFrom:
            - configMapRef: {name: bank-first-start, optional: true}
            # After a restore, this ConfigMap has the cluster's new name.
            - configMapRef: {name: bank-restored, optional: true}
          env:
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - name: LOCKSTEP_CLUSTER_NODE
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            - name: LOCKSTEP_CLUSTER_MEMBERS
              value: >-
                1=bank-1.bank.$(NAMESPACE).svc:7100
                2=bank-2.bank.$(NAMESPACE).svc:7100
                3=bank-3.bank.$(NAMESPACE).svc:7100
            - name: LOCKSTEP_ADMIN_MEMBERS
              value: >-
                https://bank-1.bank.$(NAMESPACE).svc:9001
                https://bank-2.bank.$(NAMESPACE).svc:9001
                https://bank-3.bank.$(NAMESPACE).svc:9001
            # `kubectl exec` passes these variables to the lockstep tool.
            - {name: LOCKSTEP_ADMIN, value: "https://bank-$(LOCKSTEP_CLUSTER_NODE).bank.$(NAMESPACE).svc:9001"}
            - {name: LOCKSTEP_ADMIN_CA_FILE, value: /etc/bank/tls/ca.crt}
            - {name: LOCKSTEP_ADMIN_TOKEN_FILE, value: /etc/bank/secrets/token}
          ports:
            - {name: native, containerPort: 7070}
            - {name: http, containerPort: 8080}
            - {name: peer, containerPort: 7100}
            - {name: admin, containerPort: 9001}
            - {name: monitoring, containerPort: 9100}
          # The monitoring port opens before recovery starts, so a long recovery needs no startup probe.
          livenessProbe:
            httpGet: {path: /livez, port: monitoring}
            timeoutSeconds: 5
            failureThreshold: 6
          # A fenced member is ready, because it votes and forwards clients. An election does not outlast the threshold.
          readinessProbe:
            httpGet: {path: /quorumz, port: monitoring}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 5
          # The node sizes its buffers by the memory limit. The state and, during an upgrade, its copies must also fit.
          resources:
            requests: {cpu: "2", memory: 2Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: config, mountPath: /etc/bank/config, readOnly: true}
            - {name: secrets, mountPath: /etc/bank/secrets, readOnly: true}
            - {name: tls, mountPath: /etc/bank/tls, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: config
          configMap: {name: bank}
        # The node rejects a key or token that other users can read. 288 is the mode 0440.
        - name: secrets
          secret: {secretName: bank, defaultMode: 288}
        - name: tls
          secret: {secretName: bank-tls, defaultMode: 288}
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 32Gi}
