# Configuration of Kith's agents. Every key is listed here with its default; remove the # in front of those you
# change. A key or value that Kith does not know is refused at start, with its line. Agents read the file when they
# start: kubectl -n kith-system rollout restart daemonset/kith

# How much the agents log: debug, info, warn, error.
#logLevel: info

# The network between the nodes that carries the encrypted packets. A node has one address there: its InternalIP, unless
# interface, cidrs or reaches choose another. All that are given must fit; where no address of a node does, its agent waits and
# says so, and what the node had of the mesh stays.
#underlay:
  # IP version of the encrypted packets: auto (that of the node's first InternalIP), ipv4, ipv6.
  #family: auto
  # The interface of the address: auto, a name, or a regular expression for the whole name, such as eth1|ens.*
  #interface: auto
  # Networks of which one has the address, such as [10.50.0.0/16].
  #cidrs: []
  # The address from which the node sends to another: auto, api-server, or an address, such as a gateway's.
  #reaches: auto
  # Size of its packets: auto (the interface's), or 1360 to 65535. Pods get 60 bytes less, over IPv6 80 bytes less.
  #mtu: auto

#wireguard:
  # UDP port, open between all nodes, and so is the next one: each of the mesh's two devices has its own.
  #port: 51820
  # Who encrypts: auto (the kernel where it can, else wireguard-go), kernel, userspace.
  #implementation: auto
  # How often the keys change, without loss: a time from 10m, or off (then only by hand: kith mesh rotate).
  #rotation: 168h
  # A secret of each two nodes beside WireGuard's keys, against quantum computers to come: true, false.
  #presharedKeys: true

#gossip:
  # TCP and UDP port, open between all nodes.
  #port: 7950

# Nodes probe each other through the tunnel: does it carry packets, and how large?
#probe:
  # UDP port on the nodes' own addresses inside the mesh. It need not be open between the nodes themselves.
  #port: 7947

# Nodes tell each other through the tunnel what address a new pod has, before the API does.
#announce:
  # UDP port on the nodes' own addresses inside the mesh. It need not be open between the nodes themselves.
  #port: 7948

# The kubelet asks whether the agent is ready and alive.
#health:
  # TCP port on the loopback address. The DaemonSet's probes name it, too.
  #port: 7949

# Prometheus' metrics (docs/metrics.md), which the agent serves at health.port to processes of its own node.
#metrics:
  # Where others may read them, too: off, or an address and a port, such as 0.0.0.0:7951 for all addresses of each node. Whoever
  # reaches it can read them, pods, too, unless a policy forbids it.
  #address: off
  # Go's profiles of the agent, at health.port: true, false.
  #pprof: false

# What policies may cost.
#policy:
  # How many elements one policy may come to, 8192 to 1048576. A network counts 1, and 1 for each except; a port 1; a domain
  # name and what selects pods or nodes 64, or 2048 where it selects without a label's value; the same selectors count once.
  # A rule with which it would be more closes: one that accepts allows nothing, one that denies or passes on denies all. The
  # agents' log, kith status and the policy's conditions say so.
  #maxElements: 65536
  # Name servers whose answers teach nodes what domain names stand for (domainNames), besides the cluster's own (Services in
  # kube-system with the label k8s-app=kube-dns, and what is behind them), each node's, and 169.254.0.0/16. Pods with a
  # dnsConfig of their own may need it: the names that they ask elsewhere stay closed, and the agents' log says so.
  #nameServers: []
  # Packets of open connections between pods skip all rules of the node, which costs less, until Kith's rules change: true, false.
  # Where the kernel has no flowtables, each packet is judged.
  #offload: false

# What pods take of the node's table of connections, which they share. Whatever is here, those who hold most are limited when
# it is 80 % full.
#connections:
  # How many connections one pod may open in a second, and as many at once: off (any number), or 10 to 1000000. What is beyond
  # is dropped: programs try again, and wait for it.
  #newPerSecond: off

# What policies do, for kith flows.
#flows:
  # What is recorded: all (connections that begin, and packets that are denied), denied.
  #record: all
  # How much memory an agent may use for its records, in MiB: 8 to 1024, or off (nothing is recorded). The newest stay.
  #memoryMiB: 16

# The ranges that the pod CIDRs of all nodes lie in: a Node that asks for another gets none. Without any, kubeadm's podSubnet
# where kubeadm's configuration is there. What is somebody else's (nodes' addresses, Services, link-local) no Node ever gets.
#podCIDRs: []

# The signing key by which a node was heard holds as long as its Node object lives: another needs an administrator's word
# (kith mesh accept NODE). false where nodes lose stateDir (below) and keep their Node, as with images that are rewritten at
# each upgrade: then who may write a Node's annotations speaks for that node.
#holdSigningKeys: true

# Pod traffic that leaves the cluster gets the node's address; false where the network routes pod addresses itself.
#masquerade: true
# Destinations outside the cluster that see the pods' own addresses. Nodes may lie in them: a pod that goes to another node is
# masqueraded always, since nodes hear pods by the mesh alone.
#nonMasqueradeCIDRs: []

# Where the container runtime looks for plugins and network configurations. These folders and the two below are
# mounted from the node: the chart mounts what its values name; else change the DaemonSet's volumes and mounts, too.
#cni:
  #binDir: /opt/cni/bin
  #confDir: /etc/cni/net.d

# Keys and addresses, kept over restarts.
#stateDir: /var/lib/kith
# The agent's socket; may be lost at reboot.
#runDir: /run/kith
