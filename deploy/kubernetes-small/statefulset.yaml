apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: starling
spec:
  template:
    spec:
      affinity: null
      containers:
        - name: starling
          # Three pods fit on a machine with two cores and 2 GiB.
          resources:
            requests:
              cpu: 250m
              memory: 512Mi
            limits:
              memory: 512Mi
