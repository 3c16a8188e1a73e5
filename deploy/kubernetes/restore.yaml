# Fills new volumes for the cluster in bank.yaml from its backup. See deploy/README.md#restore.
# This StatefulSet has the name of the cluster's, so that its volumes have the right names and are on separate nodes.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: bank
spec:
  serviceName: bank
  replicas: 3
  ordinals: {start: 1}
  # Each restore has its own cluster ID. So the first pod restores, and the others start later and copy its result.
  podManagementPolicy: OrderedReady
  selector:
    matchLabels: {app.kubernetes.io/name: bank-restore}
  template:
    metadata:
      labels: {app.kubernetes.io/name: bank-restore}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 1
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: bank-restore}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - name: restore
          image: bank:1  # The same image as in bank.yaml.
          command:
            - bash
            - -euc
            - |
              umask 077
              if ls -A /data | grep -qvx lost+found; then
                echo "the volume of $HOSTNAME is not empty; start the restore again from its first command" >&2
                exit 2
              fi

              if [[ $HOSTNAME == bank-1 ]]; then
                app restore "$BACKUP" --data /data --releases /releases $OPTIONS
                rclone sync --exclude '/lost+found/**' /data "$COPY"
              else
                rclone copy --error-on-no-transfer "$COPY" /data
              fi

              [[ $HOSTNAME != "$LAST_POD" ]] || rclone purge "$COPY"
          env:
            - {name: BACKUP, value: "store:bucket/bank"}
            - {name: OPTIONS, value: ""}  # Such as --before 2027-01-03T12:00:00Z.
            - {name: COPY, value: "store:bucket/bank-restore-copy"}  # A temporary location. Its contents are deleted.
            - {name: LAST_POD, value: bank-3}
            - {name: RCLONE_CONFIG, value: /etc/backup/rclone.conf}
          # The same as in bank.yaml, so that the members fit on the nodes of these volumes.
          resources:
            requests: {cpu: "2", memory: 2Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secrets, mountPath: /etc/backup, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            - {name: tmp, mountPath: /var/tmp}
      containers:
        - name: done
          image: bank:1
          command: [sleep, infinity]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      volumes:
        # 288 is the mode 0440.
        - name: secrets
          secret: {secretName: bank-backup, defaultMode: 288}
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 32Gi}
