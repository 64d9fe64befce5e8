//go:build upstream && !servers

package main

import (
	"os"

	"k8s.io/component-base/cli"
	"k8s.io/kubectl/pkg/cmd"
	cmdutil "k8s.io/kubectl/pkg/cmd/util"
	kubeadm "k8s.io/kubernetes/cmd/kubeadm/app"
)

var clients = map[string]func(){
	"kubeadm": func() {
		if err := kubeadm.Run(); err != nil {
			os.Exit(1)
		}
	},
	"kubectl": func() { cmdutil.CheckErr(cli.RunNoErrOutput(cmd.NewDefaultKubectlCommand())) },
}
