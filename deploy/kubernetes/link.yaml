# Relays the calls between two clusters like that in bank.yaml, in the namespaces "us" and "eu". See deploy/README.md#relay.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: bank-link
spec:
  # Two relays may run at once, as they do during a rollout.
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: bank-link}
  template:
    metadata:
      labels: {app.kubernetes.io/name: bank-link}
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
        - name: link
          image: bank:1
          command:
            - lockstep
            - cluster
            - link
            - us=bank-1.bank.us.svc:7070,bank-2.bank.us.svc:7070,bank-3.bank.us.svc:7070
            - eu=bank-1.bank.eu.svc:7070,bank-2.bank.eu.svc:7070,bank-3.bank.eu.svc:7070
            - --token-file=/etc/link/{group}.token
            - --tls-ca=/etc/link/{group}.pem
            - --monitoring=0.0.0.0:9100
          ports:
            - {name: monitoring, containerPort: 9100}
          # There is no readiness probe, because Prometheus must reach the relay while a group is down.
          livenessProbe:
            httpGet: {path: /livez, port: monitoring}
          resources:
            requests: {cpu: 250m, memory: 64Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: secrets, mountPath: /etc/link, readOnly: true}
      volumes:
        # 288 is the mode 0440.
        - name: secrets
          secret: {secretName: bank-link, defaultMode: 288}
