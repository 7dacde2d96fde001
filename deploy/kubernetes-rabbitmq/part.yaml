# Patch for every role: messages go through RabbitMQ, all other state stays in the store.
kind: any
metadata: {name: any}
spec:
  template:
    spec:
      containers:
        - name: suite
          env:
            - name: BROKER_PASSWORD # repeated: it must precede the variable that references it
              valueFrom: {secretKeyRef: {name: experimento, key: broker}}
            - name: BROKER_URL
              value: null
              valueFrom: {secretKeyRef: {name: rabbitmq, key: url}}
            - {name: STORE_URL, value: "redis://:$(BROKER_PASSWORD)@broker:6379/0"}
