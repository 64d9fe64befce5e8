package scale

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/util/keyutil"
)

const (
	apiHost = "10.89.0.1"
	apiPort = 6443
	etcdURL = "http://127.0.0.1:2379"
)

// startControlPlane starts etcd and the API server, and applies Kith's manifest. No controllers run, so the manifest's
// DaemonSets create no pods.
func (b *bench) startControlPlane(ctx context.Context) error {
	token, keyFile, tokenFile := rand.Text(), filepath.Join(b.Dir, "sa.key"), filepath.Join(b.Dir, "tokens.csv")
	key, err := keyutil.MakeEllipticPrivateKeyPEM()
	err = errors.Join(err, os.WriteFile(keyFile, key, 0o600),
		os.WriteFile(tokenFile, []byte(token+`,admin,admin,"system:masters,kith:break-glass"`), 0o600))
	if err != nil {
		return err
	}
	b.etcd, err = b.startProcess("etcd", exec.Command(b.Set.Bin("etcd"), "--data-dir="+filepath.Join(b.Dir, "etcd"), "--unsafe-no-fsync",
		"--quota-backend-bytes=8000000000", "--listen-client-urls="+etcdURL, "--advertise-client-urls="+etcdURL))
	if err != nil {
		return err
	}
	server := exec.Command(b.Set.Bin("kube-apiserver"), "--etcd-servers="+etcdURL, "--advertise-address="+apiHost,
		"--cert-dir="+b.Dir, "--token-auth-file="+tokenFile, "--authorization-mode=RBAC", "--allow-privileged",
		"--service-cluster-ip-range=10.96.0.0/16", "--service-account-issuer=https://kubernetes.default.svc",
		"--service-account-key-file="+keyFile, "--service-account-signing-key-file="+keyFile)
	if b.apiServer, err = b.startProcess("kube-apiserver", server); err != nil {
		return err
	}
	b.config = &rest.Config{
		Host: fmt.Sprintf("https://%s:%d", apiHost, apiPort), BearerToken: token, QPS: -1,
		TLSClientConfig: rest.TLSClientConfig{CAFile: filepath.Join(b.Dir, "apiserver.crt")},
		ContentConfig:   rest.ContentConfig{ContentType: runtime.ContentTypeProtobuf},
	}
	err = poll(ctx, 200*time.Millisecond, func() (err error) {
		if b.client, err = kubernetes.NewForConfig(b.config); err != nil {
			return err
		}
		return b.client.Discovery().RESTClient().Get().AbsPath("/readyz").Do(ctx).Error()
	})
	if err != nil {
		return fmt.Errorf("wait for the API server: %w", err)
	}
	apply := exec.CommandContext(ctx, b.Set.Bin("kubectl"), "--kubeconfig=/dev/null", "--cache-dir="+b.Dir, "--server="+b.config.Host,
		"--token="+token, "--certificate-authority="+b.config.CAFile, "create", "--validate=false", "-f", b.Manifest)
	if out, err := apply.CombinedOutput(); err != nil {
		return fmt.Errorf("apply %s: %w: %s", b.Manifest, err, out)
	}
	return nil
}

// poll calls try at the given interval until it succeeds or ctx is done.
func poll(ctx context.Context, interval time.Duration, try func() error) error {
	for {
		err := try()
		if err == nil {
			return nil
		}
		if sleep(ctx, interval) != nil {
			return errors.Join(ctx.Err(), err)
		}
	}
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(d):
		return nil
	}
}
