# Patch for every role: user, broker address and privileges. The pod's supervisor restarts hung processes.
# The probe checks that the supervisor is running and has not given up on a process.
kind: any
metadata: {name: any}
spec:
  template:
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch # or each restart would make VAR_DIR group-writable, which `up` refuses
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: suite
          image: suite
          env:
            - name: BROKER_PASSWORD
              valueFrom: {secretKeyRef: {name: experimento, key: broker}}
            - {name: BROKER_URL, value: "redis://:$(BROKER_PASSWORD)@broker:6379/0"}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 512Mi}
          startupProbe: &probe
            exec: {command: [venv/bin/python, -m, experimento, status]}
            timeoutSeconds: 10
            failureThreshold: 12
          livenessProbe:
            <<: *probe
            periodSeconds: 60
            failureThreshold: 3
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: data, mountPath: /tmp}
      volumes:
        - {name: data, emptyDir: {}}
