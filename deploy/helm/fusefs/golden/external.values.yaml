# Only the driver: masters and metanodes run outside of Kubernetes.
token: {existingSecret: fusefs-token}
masters: {enabled: false, addresses: ["10.0.0.1:7000", "10.0.0.2:7000", "[fd00::3]:7000"]}
metanodes: {enabled: false}
