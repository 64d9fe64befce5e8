// Command fakeclaims signs claims for the simulated Nodes of `make bench-scale`. It is a separate program because the
// e2e module does not import the main module.
//
// Input: lines of "NAME UID IP:PORT". Output: for each line, a JSON object with the Node's annotations. The private
// keys are discarded.
package main

import (
	"bufio"
	"crypto/ed25519"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/netip"
	"os"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

func main() {
	if err := run(os.Stdin, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "fakeclaims:", err)
		os.Exit(1)
	}
}

func run(in io.Reader, out io.Writer) error {
	lines := bufio.NewScanner(in)
	for lines.Scan() {
		var name, uid, address string
		if _, err := fmt.Sscan(lines.Text(), &name, &uid, &address); err != nil {
			return fmt.Errorf("parse %q: %w", lines.Text(), err)
		}
		endpoint, err := netip.ParseAddrPort(address)
		if err != nil {
			return err
		}
		all, err := signedAnnotations(name, uid, endpoint)
		if err != nil {
			return err
		}
		if err := json.NewEncoder(out).Encode(all); err != nil {
			return err
		}
	}
	return lines.Err()
}

func signedAnnotations(name, uid string, endpoint netip.AddrPort) (map[string]string, error) {
	c := claim.Claim{
		Node: name, UID: uid, Epoch: 1, Generation: claim.FirstGeneration, SettledGeneration: claim.FirstGeneration, Endpoints: []netip.AddrPort{endpoint},
	}
	var provers [claim.Lanes]claim.Signer
	for lane := range provers {
		_, key, err := ed25519.GenerateKey(nil)
		if err != nil {
			return nil, err
		}
		_, c.Keys[lane] = claim.WireGuardKeys(key)
		provers[lane] = func(message []byte) claim.Signature { return claim.ProveKey(key, message) }
	}
	public, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, err
	}
	signed, err := claim.Sign(c, func(message []byte) claim.Signature { return claim.Signature(ed25519.Sign(private, message)) }, provers)
	return map[string]string{
		claim.SigningKeyAnnotation:  claim.SigningKey(public).String(),
		claim.Annotation:            base64.StdEncoding.EncodeToString(signed),
		overlay.AddressesAnnotation: overlay.FormatAddresses([]netip.Addr{endpoint.Addr()}),
	}, err
}
