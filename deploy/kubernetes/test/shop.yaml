# Runs shop.go. scenario.sh fills in the image.
apiVersion: v1
kind: Pod
metadata: { name: shop, labels: { app: shop } }
spec:
  # Its books are in memory.
  restartPolicy: Never
  activeDeadlineSeconds: 3600
  containers:
    - name: shop
      image: TOOLS_IMAGE
      imagePullPolicy: IfNotPresent
      command: [shop]
      env:
        - { name: TOKEN, valueFrom: { secretKeyRef: { name: shop, key: payments.token } } }
      volumeMounts: [{ name: secret, mountPath: /etc/shop }]
  volumes: [{ name: secret, secret: { secretName: shop } }]
---
# For webhooks.
apiVersion: v1
kind: Service
metadata: { name: shop }
spec:
  selector: { app: shop }
  ports: [{ port: 8081 }]
