apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: starling
spec:
  serviceName: starling-peers
  replicas: 3
  # The first pod can't become ready without the others.
  podManagementPolicy: Parallel
  # Time for a restarted node to receive the writes that it missed, before the next one restarts.
  minReadySeconds: 30
  selector:
    matchLabels:
      app.kubernetes.io/name: starling
  template:
    metadata:
      labels:
        app.kubernetes.io/name: starling
    spec:
      # Otherwise Kubernetes sets variables for each service, such as STARLING_PORT.
      enableServiceLinks: false
      automountServiceAccountToken: false
      # A node normally stops within 15 s. This is the longest wait of `shutdown_keeps_quorum`. At its end the pod is
      # killed even if a quorum needs it, so it has to outlast the refill of another pod.
      terminationGracePeriodSeconds: 86400
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        # Otherwise each start would make the admin token and private keys readable for the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      # One pod for each machine. A drained pod waits for a free machine, because Kubernetes would never separate two pods again.
      # For fewer machines, use ../kubernetes-small.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: starling
      containers:
        - name: starling
          image: starling
          args: [server, --config, /etc/starling/starling.toml]
          env:
            - name: STARLING_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: STARLING_ADVERTISE_HTTP
              value: $(STARLING_ID).starling-peers.$(NAMESPACE).svc:7070
            - name: STARLING_ADVERTISE_PEER
              value: $(STARLING_ID).starling-peers.$(NAMESPACE).svc:7071
            # Unless tokens are enforced, a node refuses requests for other names. Add the host of an Ingress here.
            - name: STARLING_ALLOWED_HOSTS
              value: "starling.$(NAMESPACE),starling.$(NAMESPACE).svc,\
                starling-peers.$(NAMESPACE),starling-peers.$(NAMESPACE).svc,\
                $(STARLING_ID).starling-peers,$(STARLING_ID).starling-peers.$(NAMESPACE)"
            # For commands in `kubectl exec`. They send a token to other pods without TLS only if this names `http://`.
            # With TLS, use `https://`.
            - name: STARLING_NODE
              value: http://$(STARLING_ADVERTISE_HTTP)
            - name: STARLING_TOKEN_FILE
              value: /var/lib/starling/data/admin-token
          # No pod starts without this Secret. It has STARLING_CLUSTER_SECRET, and may have further settings.
          envFrom:
            - secretRef:
                name: starling
          ports:
            - name: http
              containerPort: 7070
            - name: peer
              containerPort: 7071
          # With TLS, add `scheme: HTTPS` to both probes.
          readinessProbe:
            httpGet:
              # Rollouts and drains stop the next pod when this one is ready. Plain /readyz passes while a node is still empty.
              path: /readyz?caught_up=true
              port: http
            periodSeconds: 2
            timeoutSeconds: 2
          # /healthz also responds while a node opens its data or waits for others.
          livenessProbe:
            httpGet:
              path: /healthz
              port: http
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 60
          # A node sizes its caches by the memory limit.
          resources:
            requests:
              cpu: "1"
              memory: 2Gi
            limits:
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /var/lib/starling
            - name: settings
              mountPath: /etc/starling
              readOnly: true
            # Commands such as `starling import` write temporary files. With an emptyDir, `kubectl drain` would refuse the pod.
            - name: data
              mountPath: /tmp
              subPath: tmp
      volumes:
        - name: settings
          configMap:
            name: starling
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
