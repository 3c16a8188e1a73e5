# The continuous backup of the cluster in bank.yaml. See deploy/README.md#backup.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: bank-backup
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: bank}
  ingress:
    - ports: [{port: admin}]
      from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: bank-backup}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: bank-backup
spec:
  # Two processes may run at once, as they do during a rollout.
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: bank-backup}
  template:
    metadata:
      labels: {app.kubernetes.io/name: bank-backup}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: backup
          image: bank:1
          command:
            - lockstep
            - backup
            - store:bucket/bank
            - --keep-days=30
            - --admin=https://bank-1.bank.$(NAMESPACE).svc:9001
            - --admin=https://bank-2.bank.$(NAMESPACE).svc:9001
            - --admin=https://bank-3.bank.$(NAMESPACE).svc:9001
            - --token-file=/etc/backup/backup.token
            - --tls-ca=/etc/backup/ca.crt
          env:
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - {name: RCLONE_CONFIG, value: /etc/backup/rclone.conf}
          resources:
            requests: {cpu: 500m, memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: secrets, mountPath: /etc/backup, readOnly: true}
            - {name: tmp, mountPath: /var/tmp}
      volumes:
        # The pod gets neither the admin token nor a private key. 288 is the mode 0440.
        - name: secrets
          projected:
            defaultMode: 288
            sources:
              - secret: {name: bank, items: [{key: backup.token, path: backup.token}]}
              - secret: {name: bank-tls, items: [{key: ca.crt, path: ca.crt}]}
              - secret: {name: bank-backup}
        - name: tmp
          emptyDir: {}
