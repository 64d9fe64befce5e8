package artifacts

import (
	"context"
	"fmt"
	"path/filepath"

	"github.com/kithnet/kith/e2e/image"
)

// KonnectivityAgentImage is the name of the image from Builder.Konnectivity.
const KonnectivityAgentImage = "docker.io/kithnet/e2e-konnectivity-agent:local"

// Konnectivity returns the path of Konnectivity's server, and the image archive of its agent.
func (b *Builder) Konnectivity(ctx context.Context) (server, agentArchive string, err error) {
	unlock, err := b.lockDir(filepath.Join(b.Cache, "addons"))
	if err != nil {
		return "", "", err
	}
	defer unlock()
	build := func(name string) (string, error) {
		spec := programSpec{localDir: "upstream/konnectivity", pkg: "sigs.k8s.io/apiserver-network-proxy/cmd/" + name}
		return b.buildProgram(ctx, "konnectivity-"+name, spec)
	}
	if server, err = build("server"); err != nil {
		return "", "", err
	}
	agent, err := build("agent")
	if err != nil {
		return "", "", err
	}
	img := image.Image{Names: []string{KonnectivityAgentImage}, Entrypoint: []string{"/agent"}, Files: []image.File{{Path: "/agent", Source: agent}}}
	agentArchive, err = b.buildCached("konnectivity-agent.tar", cacheKey(fmt.Sprintf("%+v", img)), func(out string) error { return image.Write(out, img) })
	return server, agentArchive, err
}
