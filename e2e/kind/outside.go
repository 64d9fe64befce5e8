package kind

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/e2e/artifacts"
)

// kindNetwork is the Docker network to which kind connects its nodes.
const kindNetwork = "kind"

func outsideName(cluster string) string { return cluster + "-outside" }

// startOutside starts an external host: a container on the nodes' network that is not part of the cluster. It serves
// `agnhost netexec`, and has no route to any pod.
func (c *Cluster) startOutside(ctx context.Context, b *artifacts.Builder) error {
	archive, err := b.Image(ctx, "agnhost")
	if err != nil {
		return err
	}
	if _, err := c.engine.runDocker(ctx, "load", "--quiet", "--input", archive); err != nil {
		return fmt.Errorf("outside host: %w", err)
	}
	if _, err := c.engine.runDocker(ctx, "run", "--detach", "--name", outsideName(c.Name), "--network", kindNetwork,
		artifacts.AgnhostImage, "netexec", "--http-port=8080", "--udp-port=8081"); err != nil {
		return fmt.Errorf("outside host: %w", err)
	}
	const format = "{{range .NetworkSettings.Networks}}{{.IPAddress}} {{.GlobalIPv6Address}}{{end}}"
	out, err := c.engine.runDocker(ctx, "inspect", "--format", format, outsideName(c.Name))
	if err != nil {
		return fmt.Errorf("outside host: %w", err)
	}
	for field := range strings.FieldsSeq(out) {
		address, err := netip.ParseAddr(field)
		if err != nil {
			return fmt.Errorf("outside host: %w", err)
		}
		c.outsideIPs = append(c.outsideIPs, address)
	}
	return nil
}

func removeOutside(ctx context.Context, e dockerEngine, cluster string) error {
	names, err := e.runDocker(ctx, "ps", "--all", "--format", "{{.Names}}")
	if err != nil || !slices.Contains(strings.Fields(names), outsideName(cluster)) {
		return err
	}
	_, err = e.runDocker(ctx, "rm", "--force", "--volumes", outsideName(cluster))
	return err
}

// OutsideAddresses returns the IPs of the external host, a container on the nodes' network that is not part of the
// cluster.
func (c *Cluster) OutsideAddresses() []netip.Addr { return c.outsideIPs }

// OutsideRun runs a command on the external host and returns its standard output.
func (c *Cluster) OutsideRun(ctx context.Context, args ...string) (string, error) {
	return c.engine.runDocker(ctx, append([]string{"exec", outsideName(c.Name)}, args...)...)
}
