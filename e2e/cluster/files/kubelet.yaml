apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: false}, webhook: {enabled: true}, x509: {clientCAFile: {{.Etc}}/ca.crt}}
authorization: {mode: Webhook}
clusterDNS: ["{{.DNS}}"]
clusterDomain: cluster.local
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
cgroupDriver: cgroupfs
failCgroupV1: false
failSwapOn: false
oomScoreAdj: 0
resolvConf: {{.Etc}}/resolv.conf
rotateCertificates: false
nodeStatusUpdateFrequency: 5s
nodeStatusReportFrequency: 5m # the default, unless the line above is set
imageGCHighThresholdPercent: 100
evictionHard: {nodefs.available: "0%", nodefs.inodesFree: "0%", imagefs.available: "0%"}
crashLoopBackOff: {maxContainerRestartPeriod: 1s} # tests kill agents repeatedly
featureGates: {KubeletCrashLoopBackOffMax: true} # off by default in Kubernetes 1.34, which the demo may use
