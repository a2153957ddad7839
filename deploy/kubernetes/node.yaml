# The nodes of one organisation in a Kubernetes cluster: here two, mbi-node-0 and mbi-node-1. For one, or for more,
# change `replicas` and the sources of the volume `own`. How to fill what is named here: docs/operating.md, Kubernetes.
#
#   ConfigMap mbi-network                  genesis.json, the same for every node
#   ConfigMap mbi-node-0, mbi-node-1       config.toml of one node
#   Secret mbi-node-0, mbi-node-1          its keys directory: validator.pem, node.pem, passphrase
apiVersion: v1
kind: Service
metadata:
  name: mbi-node
  labels: {app.kubernetes.io/name: mbi-node}
spec:
  # Gives mbi-node-0.mbi-node a name. Nodes find each other before they are ready: together they become it.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: mbi-node}
  ports:
    - {name: p2p, port: 26100, targetPort: p2p}
---
# HTTP, for clients in the cluster: only nodes that are ready. Its name is in http.allowed_hosts of each config.toml.
apiVersion: v1
kind: Service
metadata:
  name: mbi-http
  labels: {app.kubernetes.io/name: mbi-node}
spec:
  selector: {app.kubernetes.io/name: mbi-node}
  ports:
    - {name: http, port: 26101, targetPort: http}
---
# The way in for the nodes of other organisations, one address per node.
apiVersion: v1
kind: Service
metadata:
  name: mbi-node-0-p2p
  labels: {app.kubernetes.io/name: mbi-node}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: mbi-node-0}
  ports:
    - {name: p2p, port: 26100, targetPort: p2p}
---
apiVersion: v1
kind: Service
metadata:
  name: mbi-node-1-p2p
  labels: {app.kubernetes.io/name: mbi-node}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: mbi-node-1}
  ports:
    - {name: p2p, port: 26100, targetPort: p2p}
---
# A drain of machines never takes two of our validators at once.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: mbi-node
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: mbi-node}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: mbi-node
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: mbi-node}
  policyTypes: [Ingress, Egress]
  ingress:
    # Nodes, ours and those of other organisations: put their addresses in place of the example.
    - from:
        - podSelector: {matchLabels: {app.kubernetes.io/name: mbi-node}}
        - ipBlock: {cidr: 203.0.113.0/24}
      ports: [{protocol: TCP, port: p2p}]
    # Clients and Prometheus, if they carry this label.
    - from:
        - namespaceSelector: {}
          podSelector: {matchLabels: {mbi-client: "yes"}}
      ports: [{protocol: TCP, port: http}]
  egress:
    - to:
        - podSelector: {matchLabels: {app.kubernetes.io/name: mbi-node}}
        - ipBlock: {cidr: 203.0.113.0/24}
      ports: [{protocol: TCP, port: 26100}]
    - to:
        - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}
          podSelector: {matchLabels: {k8s-app: kube-dns}}
      ports: [{protocol: UDP, port: 53}, {protocol: TCP, port: 53}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: mbi-node
  labels: {app.kubernetes.io/name: mbi-node}
spec:
  replicas: 2
  serviceName: mbi-node
  # After a stop of everything the first node is not ready before the others run.
  podManagementPolicy: Parallel
  # One node after the other, and the next one only when the last one has been ready for a while.
  updateStrategy: {type: RollingUpdate}
  minReadySeconds: 30
  selector:
    matchLabels: {app.kubernetes.io/name: mbi-node}
  template:
    metadata:
      labels: {app.kubernetes.io/name: mbi-node}
    spec:
      automountServiceAccountToken: false
      # Variables such as MBI_NODE_PORT, which Kubernetes would make of the services, look like settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 15
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: mbi-node}
      initContainers:
        # Kubernetes mounts secrets readable by the group, and a node refuses keys that others can read. The database is
        # not made here: a node that has lost its data must not start as a new one.
        - name: home
          image: mbi-node:0.1.0
          command: [sh, -euc]
          args:
            - |
              install -m 0600 -t /var/lib/mbi/keys /own/keys/*
              install -m 0644 -t /var/lib/mbi /own/config.toml /network/genesis.json
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
          securityContext: &confined
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 64Mi}
          volumeMounts:
            - {name: home, mountPath: /var/lib/mbi}
            - {name: keys, mountPath: /var/lib/mbi/keys}
            - {name: network, mountPath: /network, readOnly: true}
            # Each node sees its own part only.
            - {name: own, mountPath: /own, subPathExpr: $(POD_NAME), readOnly: true}
      containers:
        - name: node
          # Push the image to a registry of yours and name it with its digest.
          image: mbi-node:0.1.0
          args: [node, start, --home, /var/lib/mbi]
          ports:
            - {name: p2p, containerPort: 26100}
            - {name: http, containerPort: 26101}
          securityContext: *confined
          resources:
            requests: {cpu: "1", memory: 512Mi}
            limits: {memory: 2Gi}
          # Checking the database takes its time.
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 5
            failureThreshold: 60
          # Alive, not ready: nothing is better for being restarted while a quorum is missing.
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
          volumeMounts:
            - {name: home, mountPath: /var/lib/mbi}
            - {name: keys, mountPath: /var/lib/mbi/keys}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: keys, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
        - {name: tmp, emptyDir: {sizeLimit: 64Mi}}
        - {name: network, configMap: {name: mbi-network}}
        - name: own
          projected:
            sources:
              - configMap:
                  name: mbi-node-0
                  items: [{key: config.toml, path: mbi-node-0/config.toml}]
              - secret:
                  name: mbi-node-0
                  items:
                    - {key: validator.pem, path: mbi-node-0/keys/validator.pem}
                    - {key: node.pem, path: mbi-node-0/keys/node.pem}
                    - {key: passphrase, path: mbi-node-0/keys/passphrase}
              - configMap:
                  name: mbi-node-1
                  items: [{key: config.toml, path: mbi-node-1/config.toml}]
              - secret:
                  name: mbi-node-1
                  items:
                    - {key: validator.pem, path: mbi-node-1/keys/validator.pem}
                    - {key: node.pem, path: mbi-node-1/keys/node.pem}
                    - {key: passphrase, path: mbi-node-1/keys/passphrase}
  volumeClaimTemplates:
    - metadata: {name: home}
      spec:
        accessModes: [ReadWriteOncePod]
        resources: {requests: {storage: 100Gi}}
