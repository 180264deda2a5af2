apiVersion: v1
kind: Service
metadata:
  name: ridethrough
spec:
  # Gives each pod a host name, such as {{ names[0] }}.ridethrough, also before it is ready: the nodes must find each other first.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: ridethrough}
  ports:
    - {name: nodes, port: {{ port }}}
---
apiVersion: v1
kind: Service
metadata:
  name: ridethrough-http
spec:
  # HTTP requests to any node that is ready.
  selector: {app: ridethrough}
  ports:
    - {name: https, port: {{ http }}}
---
{%- if own_address %}
apiVersion: v1
kind: Service
metadata:
  name: ridethrough-member
spec:
  # The other members and all clients must reach this service at {{ own_address }}, also before the pod is ready.
  type: LoadBalancer
  publishNotReadyAddresses: true
  selector: {app: ridethrough}
  ports:
    - {name: nodes, port: {{ port }}}
{%- else %}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ridethrough
spec:
  # A {{ "quorum" if bft else "majority" }}. Without it, nothing can be written.
  minAvailable: {{ quorum }}
  selector:
    matchLabels: {app: ridethrough}
{%- endif %}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ridethrough
spec:
  serviceName: ridethrough
  # Do not scale this: each node needs a certificate, and the others must accept it as a member.
  replicas: {{ names | length }}
  # All pods start at once. One after the other, a pod that cannot start would keep the others down after a power failure.
  podManagementPolicy: Parallel
  # A change of this file takes effect when you restart the pods, as README.txt says. Kubernetes' own rolling update ignores the
  # disruption budget: with parallel pods, it stops one although another is down.
  {{ on_delete }}
  selector:
    matchLabels: {app: ridethrough}
  template:
    metadata:
      labels: {app: ridethrough}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: {{ user }}
        runAsGroup: {{ user }}
        fsGroup: {{ user }}
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
{%- if low_port %}
        # Lets the node listen on a port below 1024 without being root.
        sysctls:
          - {name: net.ipv4.ip_unprivileged_port_start, value: "0"}
{%- endif %}
{%- if not own_address %}
      topologySpreadConstraints:
        # {{ "Any zone may fail" if bft else "No zone gets a majority" }}. With fewer than {{ zones }} zones, some pods stay pending; to try it there, use ScheduleAnyway.
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          minDomains: {{ zones }}
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {app: ridethrough}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: ridethrough}
{%- endif %}
      initContainers:
        # Copies the node's own files. At the first start of the cluster, also creates its journal. A node whose volume was lost
        # later must not get an empty journal, because it has forgotten its votes. So delete the ConfigMap ridethrough-first-start
        # when all nodes run.
        - name: files
          image: {{ image | tojson }}
          command: [sh, -ec]
          args:
            - |
              install -m 600 /own/* /node/
              if [ -e "/first-start/$POD_NAME" ] && [ ! -e /var/lib/ridethrough/data ]; then
                rm -rf /var/lib/ridethrough/new
                mkdir -m 700 /var/lib/ridethrough/new
                cp "/first-start/$POD_NAME" /var/lib/ridethrough/new/{{ segment }}
                sync
                mv /var/lib/ridethrough/new /var/lib/ridethrough/data
                sync
              fi
{%- if bft %}
              # The volume was lost. The member rejoins under its own key, and signs nothing until then.
              if [ ! -e /var/lib/ridethrough/data ]; then
                python -m node.io --config /node/config.toml --declare-lost
              fi
{%- endif %}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
          securityContext: &locked
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: all, mountPath: /own, subPathExpr: $(POD_NAME), readOnly: true}
            - {name: first-start, mountPath: /first-start, readOnly: true}
            - {name: node, mountPath: /node}
            - {name: data, mountPath: /var/lib/ridethrough}
      containers:
        - name: node
          image: {{ image | tojson }}
          command: [python, -m, node.io, --config, /node/config.toml]
          env:
            # Compiled code, with which a node starts faster after a power failure.
            - {name: XDG_CACHE_HOME, value: /var/lib/ridethrough/cache}
            - {name: NODE_HOME, value: /node}
            - {name: HTTP_PORT, value: "{{ http }}"}
          ports:
            - {name: nodes, containerPort: {{ port }}}
            - {name: https, containerPort: {{ http }}}
          resources:
            # No limit for the processor: a node that is slowed down loses the leadership. The limit for memory fits a start
            # with the largest state that the nodes allow (docs/reference/configuration.md). As the state grows, raise the
            # request to twice its size, so that the pod's machine has room for that start.
            requests: {cpu: "1", memory: 1Gi}
            limits: {memory: {{ memory_gib }}Gi}
          # Reading a long journal takes a while.
          startupProbe:
            exec: {command: [python, probe.py, live]}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 900
          readinessProbe:
            exec: {command: [python, probe.py, ready]}
            periodSeconds: 5
            timeoutSeconds: 5
          livenessProbe:
            exec: {command: [python, probe.py, live]}
            periodSeconds: 15
            timeoutSeconds: 5
            failureThreshold: 4
          securityContext: *locked
          volumeMounts:
            - {name: node, mountPath: /node}
            - {name: data, mountPath: /var/lib/ridethrough}
      volumes:
        - name: node
          emptyDir: {medium: Memory}
        - name: first-start
          configMap: {name: ridethrough-first-start, optional: true}
        - name: all
          secret:
            secretName: ridethrough-nodes
            items:
{%- for name in names %}
{%- for file in files %}
              - {key: {{ name }}.{{ file }}, path: {{ name }}/{{ file }}}
{%- endfor %}
{%- endfor %}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
