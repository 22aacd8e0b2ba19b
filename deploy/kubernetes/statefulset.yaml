# Three pods, each with one container that runs "raft serve". Needs Kubernetes 1.29 or later. See deploy/README.md.
#
# The Secret "raft" holds authority.pem and a certificate for each pod: raft-0.raft.NAMESPACE.svc.cluster.local.pem and .key,
# and so on. "manage.py raft cert" makes them.
apiVersion: v1
kind: Service
metadata:
  name: raft
spec:
  clusterIP: None
  # A pod is ready only after it has found the others, so they must be able to find it before.
  publishNotReadyAddresses: true
  selector: {app: site}
  ports:
    - {name: raft, port: 7100}
---
apiVersion: v1
kind: Service
metadata:
  name: site
spec:
  selector: {app: site}
  ports:
    - {name: http, port: 80, targetPort: 8000}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: site
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: site}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raft
spec:
  serviceName: raft
  replicas: 3
  # Start all three at once: a new cluster starts when all its members are up. Updates still go one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: site}
  template:
    metadata:
      labels: {app: site}
    spec:
      # 5 s until no new requests come, 25 s for those under way, and 30 s for the node to hand over and close its files.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsUser: 10001
        runAsGroup: 10001
        runAsNonRoot: true
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: site}
      containers:
        - name: web
          image: registry.example.com/site:1  # built from deploy/docker/Dockerfile
          ports:
            - {containerPort: 7100, name: raft}
            - {containerPort: 8000, name: http}
          lifecycle:
            # Requests still come for a moment after the pod is told to stop.
            preStop: {exec: {command: ["sleep", "5"]}}
          # "localhost" must be in ALLOWED_HOSTS. The second header keeps SECURE_SSL_REDIRECT from answering with a redirect, which
          # Kubernetes takes for success.
          readinessProbe:
            httpGet:
              path: /raft/readyz?leader
              port: http
              httpHeaders: &headers [{name: Host, value: localhost}, {name: X-Forwarded-Proto, value: https}]
            periodSeconds: 5
            timeoutSeconds: 6
          livenessProbe:
            httpGet: {path: /raft/livez, port: http, httpHeaders: *headers}
            initialDelaySeconds: 30
            periodSeconds: 10
            timeoutSeconds: 5
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # "host": false is for commands; "raft serve" hosts in any case. "expect" stays 3, also when
            # you add pods later.
            - name: RAFTSQLITE_DEFAULT
              value: >-
                {"NAME": "/srv/data/db.sqlite3", "OPTIONS": {"host": false, "node": "$(POD).raft.$(NAMESPACE).svc.cluster.local:7100",
                "peers": "dns+srv://_raft._tcp.raft.$(NAMESPACE).svc.cluster.local?expect=3",
                "tls": {"certificate": "/run/raft/$(POD).raft.$(NAMESPACE).svc.cluster.local.pem",
                "key": "/run/raft/$(POD).raft.$(NAMESPACE).svc.cluster.local.key", "authority": "/run/raft/authority.pem"}}}
          volumeMounts:
            - {name: data, mountPath: /srv/data}
            - {name: certificates, mountPath: /run/raft, readOnly: true}
      volumes:
        - name: certificates
          secret: {secretName: raft, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOncePod]
        resources:
          requests: {storage: 10Gi}
