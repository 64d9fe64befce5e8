package artifacts

import (
	"crypto/tls"
	"path/filepath"
	"testing"
)

func TestOneFileServesAsCertificateAndKeyForLocalhost(t *testing.T) {
	path := filepath.Join(t.TempDir(), "localhost.pem")
	if err := writeLocalhostCertificate(path); err != nil {
		t.Fatal(err)
	}
	pair, err := tls.LoadX509KeyPair(path, path)
	if err != nil {
		t.Fatal(err)
	}
	if err := pair.Leaf.VerifyHostname("localhost"); err != nil {
		t.Error(err)
	}
}
