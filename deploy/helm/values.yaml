# docs/kubernetes.md explains the steps.

# Required: the image of deploy/Containerfile in your registry, with its tag.
image: ""
imagePullSecrets: []

# Required: a Secret with the keys "cluster-secret" and "admin-token". The chart makes none, because a random value in a
# template would change with each rendering.
existingSecret: ""

# 1, or 3 to 15. Change the number here: "kubectl scale" would leave the queues behind.
replicas: 3
# The cluster's name. It cannot be changed later.
cluster: mail
# Set it after the first install. Pods that all get empty volumes then wait, and form no second cluster.
clusterExists: false
# Nodes are POD.DOMAIN in banners, EHLO and Received fields. Empty: the name of the pod alone.
domain: ""
# The domain of Kubernetes' own DNS.
clusterDomain: cluster.local

# A configuration file, which "posthousectl apply" gets after each install and upgrade.
configuration: ""
# Also delete the objects that it lacks.
prune: false
# A Secret with passwords for new objects, under the names of their variables, such as POSTHOUSECTL_PASSWORD_ERP.
configurationSecret: ""

service:
  # LoadBalancer, NodePort or ClusterIP.
  type: LoadBalancer
  # Local keeps the client's address. Cluster needs loginsOnly.
  externalTrafficPolicy: Local
  loadBalancerSourceRanges: []
  annotations: {}
# Only ports 587 and 465, for clients that log in.
loginsOnly: false
# Addresses of proxies that send PROXY headers. Each can claim any client address, so never list the pod network.
trustedProxies: []

# The web console, on port 8443 of the Service RELEASE-console.
console:
  enabled: true
  serviceType: ClusterIP
  # Addresses of the Ingress controller, whose X-Forwarded-For is trusted. They get no right in SMTP.
  trustedProxies: []

# A daily import of the certificate that cert-manager keeps in a Secret.
certificate:
  # The Secret with tls.crt and tls.key. Empty: no import.
  secretName: ""
  # Its name in the cluster.
  name: public
  # A Secret whose key "context.toml" is the file of: posthousectl api-token create acme --certificate public
  tokenSecret: ""
  schedule: "17 3 * * *"

# A later change needs the steps of "Grow the volumes" in docs/kubernetes.md.
storage:
  size: 10Gi
  # Empty: the default class.
  className: ""

# No limit for the processor: throttling causes elections.
resources:
  requests:
    cpu: 250m
    memory: 512Mi
  limits:
    memory: 2Gi

# No two nodes share a value of this label, because two copies on one machine are one copy.
topologyKey: kubernetes.io/hostname
nodeSelector: {}
tolerations: []
podAnnotations: {}

# Closes the cluster port to all other pods.
networkPolicy: true

# Pods run no node, so that "posthouse recover", "restore" and "repair-spool" can use their volumes.
maintenance: false

# Further sections of the node file, such as [log] or [queue]. A section that the chart writes cannot be repeated.
nodeFile: ""
