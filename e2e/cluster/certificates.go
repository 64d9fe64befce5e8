package cluster

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"time"
)

// certAuthority is a CA that signs certificates.
type certAuthority struct {
	cert *x509.Certificate
	key  crypto.Signer
}

// certSubject is the identity and the subject alternative names of a certificate.
type certSubject struct {
	user     string
	groups   []string
	dnsNames []string
	addrs    []netip.Addr
}

// pemKeyPair is a PEM-encoded certificate and its private key.
type pemKeyPair struct{ cert, key []byte }

func (c *Cluster) pkiDir() string { return filepath.Join(c.dir, "pki") }

// makeCertificates creates the same PKI as kubeadm: the cluster CA, the front-proxy CA, the API server's certificates,
// the service account signing key, and a kubeconfig for each client.
func (c *Cluster) makeCertificates(context.Context) error {
	if err := os.MkdirAll(c.pkiDir(), 0o700); err != nil {
		return err
	}
	ca, err := newAuthority("kubernetes", filepath.Join(c.pkiDir(), "ca"))
	if err != nil {
		return err
	}
	front, err := newAuthority("front-proxy-ca", filepath.Join(c.pkiDir(), "front-proxy-ca"))
	if err != nil {
		return err
	}
	api := c.Members[0].Addresses
	service := c.serviceCIDRs()[0].Addr().Next()
	for _, leaf := range []struct {
		file    string
		issuer  certAuthority
		subject certSubject
	}{
		{"apiserver", ca, certSubject{user: "kube-apiserver",
			dnsNames: []string{"localhost", "kubernetes", "kubernetes.default", "kubernetes.default.svc", "kubernetes.default.svc.cluster.local"},
			addrs:    append([]netip.Addr{service, netip.MustParseAddr("127.0.0.1")}, api...)}},
		{"apiserver-kubelet-client", ca, certSubject{user: "kube-apiserver-kubelet-client", groups: []string{"system:masters"}}},
		{"front-proxy-client", front, certSubject{user: "front-proxy-client"}},
	} {
		p, err := leaf.issuer.issue(leaf.subject)
		if err != nil {
			return err
		}
		if err := p.write(filepath.Join(c.pkiDir(), leaf.file)); err != nil {
			return err
		}
	}
	if err := writeTokenKey(filepath.Join(c.pkiDir(), "sa")); err != nil {
		return err
	}
	return c.writeKubeconfigs(ca)
}

func (c *Cluster) writeKubeconfigs(ca certAuthority) error {
	clients := map[string]certSubject{
		c.Kubeconfig():                         {user: "kubernetes-admin", groups: []string{"system:masters"}},
		c.kubeconfigPath("controller-manager"): {user: "system:kube-controller-manager"},
		c.kubeconfigPath("scheduler"):          {user: "system:kube-scheduler"},
		c.kubeconfigPath("kube-proxy"):         {user: "system:kube-proxy"},
	}
	for _, n := range c.Members {
		clients[c.kubeconfigPath(n.Name)] = certSubject{user: "system:node:" + n.Name, groups: []string{"system:nodes"}}
	}
	for path, subject := range clients {
		if err := c.writeKubeconfig(ca, path, subject); err != nil {
			return err
		}
	}
	return nil
}

func (c *Cluster) writeKubeconfig(ca certAuthority, path string, subject certSubject) error {
	p, err := ca.issue(subject)
	if err != nil {
		return err
	}
	encode := base64.StdEncoding.EncodeToString
	content := fmt.Sprintf(`apiVersion: v1
kind: Config
clusters:
- {name: %[1]s, cluster: {server: "https://%[2]s", certificate-authority-data: %[3]s}}
users:
- {name: %[6]q, user: {client-certificate-data: %[4]s, client-key-data: %[5]s}}
contexts:
- {name: %[1]s, context: {cluster: %[1]s, user: %[6]q}}
current-context: %[1]s
`, c.Name, netip.AddrPortFrom(c.apiAddress(), apiPort), encode(pemCert(ca.cert.Raw)), encode(p.cert), encode(p.key), subject.user)
	return os.WriteFile(path, []byte(content), 0o600)
}

// KubeletKubeconfig returns the path of a kubeconfig with the kubelet certificate of the named node. If the cluster has
// no such node, it issues a new certificate.
func (c *Cluster) KubeletKubeconfig(node string) (string, error) {
	path := c.kubeconfigPath(node)
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	ca, err := tls.LoadX509KeyPair(filepath.Join(c.pkiDir(), "ca.crt"), filepath.Join(c.pkiDir(), "ca.key"))
	if err != nil {
		return "", fmt.Errorf("read the authority of cluster %s: %w", c.Name, err)
	}
	key, ok := ca.PrivateKey.(crypto.Signer)
	if !ok {
		return "", fmt.Errorf("the key of cluster %s's authority cannot sign", c.Name)
	}
	subject := certSubject{user: "system:node:" + node, groups: []string{"system:nodes"}}
	return path, c.writeKubeconfig(certAuthority{cert: ca.Leaf, key: key}, path, subject)
}

func (c *Cluster) kubeconfigPath(name string) string { return filepath.Join(c.pkiDir(), name+".conf") }

const apiPort = 6443

// apiAddress returns the API server's IP: the first node's address in the primary Service IP family.
func (c *Cluster) apiAddress() netip.Addr {
	for _, a := range c.Members[0].Addresses {
		if a.Is4() {
			return a
		}
	}
	return c.Members[0].Addresses[0]
}

// APIClusterIP returns the ClusterIP of the Service default/kubernetes.
func (c *Cluster) APIClusterIP() netip.Addr { return c.serviceCIDRs()[0].Addr().Next() }

func certTemplate(s certSubject) (*x509.Certificate, error) {
	serial, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 120))
	if err != nil {
		return nil, err
	}
	t := &x509.Certificate{
		SerialNumber: serial,
		Subject:      pkix.Name{CommonName: s.user, Organization: s.groups},
		NotBefore:    time.Now().Add(-time.Hour),
		NotAfter:     time.Now().AddDate(1, 0, 0),
		KeyUsage:     x509.KeyUsageDigitalSignature,
		ExtKeyUsage:  []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth},
		DNSNames:     s.dnsNames,
	}
	for _, a := range s.addrs {
		t.IPAddresses = append(t.IPAddresses, net.IP(a.AsSlice()))
	}
	return t, nil
}

func newAuthority(name, file string) (certAuthority, error) {
	t, err := certTemplate(certSubject{user: name})
	if err != nil {
		return certAuthority{}, err
	}
	t.IsCA = true
	t.BasicConstraintsValid = true
	t.KeyUsage = x509.KeyUsageCertSign | x509.KeyUsageDigitalSignature
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return certAuthority{}, err
	}
	p, cert, err := signCertificate(t, certAuthority{cert: t, key: key}, key)
	if err != nil {
		return certAuthority{}, err
	}
	return certAuthority{cert: cert, key: key}, p.write(file)
}

func (a certAuthority) issue(s certSubject) (pemKeyPair, error) {
	t, err := certTemplate(s)
	if err != nil {
		return pemKeyPair{}, err
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return pemKeyPair{}, err
	}
	p, _, err := signCertificate(t, a, key)
	return p, err
}

func signCertificate(t *x509.Certificate, by certAuthority, key *ecdsa.PrivateKey) (pemKeyPair, *x509.Certificate, error) {
	der, err := x509.CreateCertificate(rand.Reader, t, by.cert, key.Public(), by.key)
	if err != nil {
		return pemKeyPair{}, nil, fmt.Errorf("certificate of %s: %w", t.Subject.CommonName, err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return pemKeyPair{}, nil, err
	}
	encoded, err := pemKey(key)
	return pemKeyPair{cert: pemCert(der), key: encoded}, cert, err
}

func pemCert(der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}

func pemKey(key *ecdsa.PrivateKey) ([]byte, error) {
	der, err := x509.MarshalECPrivateKey(key)
	return pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: der}), err
}

func (p pemKeyPair) write(file string) error {
	if err := os.WriteFile(file+".crt", p.cert, 0o644); err != nil {
		return err
	}
	return os.WriteFile(file+".key", p.key, 0o600)
}

// writeTokenKey writes the key pair that signs service-account tokens.
func writeTokenKey(file string) error {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	private, err := pemKey(key)
	if err != nil {
		return err
	}
	der, err := x509.MarshalPKIXPublicKey(key.Public())
	if err != nil {
		return err
	}
	if err := os.WriteFile(file+".key", private, 0o600); err != nil {
		return err
	}
	return os.WriteFile(file+".pub", pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der}), 0o644)
}
