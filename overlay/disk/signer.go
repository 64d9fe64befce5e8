package disk

import (
	"crypto/ed25519"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"strings"
	"time"

	"github.com/kithnet/kith/overlay/claim"
)

// Signer is this node's Ed25519 signing key. It is redacted in logs and formatted output.
type Signer struct{ seed [ed25519.SeedSize]byte }

const (
	signerFile  = "signing.key"
	redactedKey = "(signing key)"
)

// Format implements [fmt.Formatter]. It prints a placeholder instead of the key for every verb.
func (Signer) Format(s fmt.State, _ rune) { io.WriteString(s, redactedKey) }

// LogValue keeps the key out of structured logs.
func (Signer) LogValue() slog.Value { return slog.StringValue(redactedKey) }

func (s Signer) privateKey() ed25519.PrivateKey { return ed25519.NewKeyFromSeed(s.seed[:]) }

// Public returns the public key.
func (s Signer) Public() claim.SigningKey {
	return claim.SigningKey(s.privateKey().Public().(ed25519.PublicKey))
}

// Sign returns the Ed25519 signature of message.
func (s Signer) Sign(message []byte) claim.Signature {
	return claim.Signature(ed25519.Sign(s.privateKey(), message))
}

// LoadSigner returns the signing key, and generates one if the file does not exist. An unreadable file is an error and
// is not replaced, because peers that know the old key reject a new key until an administrator accepts it.
func (d Dir) LoadSigner() (Signer, error) {
	file := d.File(signerFile)
	text, err := file.Read()
	if errors.Is(err, fs.ErrNotExist) {
		return generateSigner(file)
	}
	if err != nil {
		return Signer{}, fmt.Errorf("read signing key: %w", err)
	}
	signer, valid := parseSigner(text)
	if !valid {
		// Give no details, so that nothing about the file's contents leaks.
		return Signer{}, fmt.Errorf("read signing key: %s must contain %d base64-encoded bytes", file, ed25519.SeedSize)
	}
	return signer, nil
}

func parseSigner(text []byte) (_ Signer, valid bool) {
	seed, err := base64.StdEncoding.Strict().DecodeString(strings.TrimSpace(string(text)))
	if err != nil || len(seed) != ed25519.SeedSize || [ed25519.SeedSize]byte(seed) == [ed25519.SeedSize]byte{} {
		return Signer{}, false
	}
	return Signer{seed: [ed25519.SeedSize]byte(seed)}, true
}

func generateSigner(file File) (Signer, error) {
	var s Signer
	rand.Read(s.seed[:])
	if err := file.Write([]byte(base64.StdEncoding.EncodeToString(s.seed[:])+"\n"), time.Time{}); err != nil {
		return Signer{}, fmt.Errorf("write signing key: %w", err)
	}
	return s, nil
}
