# An S3 store for the backup. scenario.sh fills in the image.
apiVersion: v1
kind: Pod
metadata: { name: s3, labels: { app: s3 } }
spec:
  terminationGracePeriodSeconds: 1
  # SeaweedFS would take the variable S3_PORT for an option.
  enableServiceLinks: false
  containers:
    - name: s3
      image: TOOLS_IMAGE
      imagePullPolicy: IfNotPresent
      command: [weed, server, -dir=/tmp, -ip=127.0.0.1, -ip.bind=0.0.0.0, -s3, -s3.port.iceberg=0, -master.peers=none,
        -master.telemetry=false, -master.volumeSizeLimitMB=64, -volume.max=32, -volume.minFreeSpace=0]
      env:
        - { name: AWS_ACCESS_KEY_ID, value: test }
        - { name: AWS_SECRET_ACCESS_KEY, value: test-secret }
      readinessProbe: { tcpSocket: { port: 8333 }, periodSeconds: 5 }
      volumeMounts: [{ name: data, mountPath: /tmp }]
  volumes: [{ name: data, emptyDir: {} }]
---
apiVersion: v1
kind: Service
metadata: { name: s3 }
spec:
  selector: { app: s3 }
  ports: [{ port: 8333 }]
