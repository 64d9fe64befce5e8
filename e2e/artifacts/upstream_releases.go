package artifacts

import "github.com/kithnet/kith/e2e/released"

// upstreamReleases returns the projects' own release files for the versions in versions.go, with their published
// checksums. Kubernetes publishes its checksums in its changelog.
func upstreamReleases() []released.File {
	const github = "https://github.com/"
	return []released.File{
		{
			URL: "https://dl.k8s.io/" + KubernetesVersion + "/kubernetes-server-linux-{arch}.tar.gz",
			Sums: map[string]string{
				"amd64": "b0fc15554233d9dcf7284bca259bc238aa89003dc2d821f7074f385f3825dead854ae175482ccb5632a0930ffc1d3c0eff1cda2ada972fba9a5d46033a8b1e52",
				"arm64": "65c78d6893d683fc5e7f232f8638243886c8b1b7dbe055746ae7d38fdf8016456b1710ce4fc1133127880a65aed9492f737995694462baad13495a7f3d9ef0c5",
			},
			Programs: kubernetesCommands(),
		},
		{
			URL: github + "etcd-io/etcd/releases/download/" + etcdVersion + "/etcd-" + etcdVersion + "-linux-{arch}.tar.gz",
			Sums: map[string]string{
				"amd64": "cf9cfe91a4856cb90eed9c99e6aee4b708db2c7888b88a6f116281f04b0ea693",
				"arm64": "438f56a700d17ce761510a3e63e6fa5c1d587b2dd4d7a22c179c09a649366760",
			},
			Programs: []string{"etcd"},
		},
		{
			URL: github + "containerd/containerd/releases/download/" + containerdVersion + "/containerd-static-" + containerdVersion[1:] + "-linux-{arch}.tar.gz",
			Sums: map[string]string{
				"amd64": "da656542e754c699a0f438eab925e6ffdbd6346a4428e659f83dc058f04dcffe",
				"arm64": "37b84b9534533672528141b9d815f58621a2fe5deee2daa84317800255756689",
			},
			Programs: []string{"containerd", "containerd-shim-runc-v2", "ctr"},
		},
		{
			URL: github + "opencontainers/runc/releases/download/" + runcVersion + "/runc.{arch}",
			Sums: map[string]string{
				"amd64": "599f6f94ff8c5057241eff0d54c3c74f95c34935b6457b33fe545defc61e9488",
				"arm64": "d10ecae898361832a059be2089bab92d158aec54661b18ed7346ed79628b46b0",
			},
			Programs: []string{"runc"},
		},
		{
			URL: github + "coredns/coredns/releases/download/" + corednsVersion + "/coredns_" + corednsVersion[1:] + "_linux_{arch}.tgz",
			Sums: map[string]string{
				"amd64": "2f08896df9d28ea0cd2294037e6d66e82f996b504e4901b791be8a3ae042029b",
				"arm64": "c723a8c5194919c600bbb0f5f4c95cd3c42472bd9aeb2cac7038ab02be910709",
			},
			Programs: []string{"coredns"},
		},
	}
}
