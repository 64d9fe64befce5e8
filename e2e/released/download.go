package released

import (
	"archive/tar"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// maxFileSize limits downloads and extracted programs. The largest download, the Kubernetes server archive, is about
// 400 MB, and its largest program about 100 MB.
const maxFileSize = 1 << 30

// download saves the content at url to the file to. It fails if no data arrives for stallTimeout.
func (s *Source) download(ctx context.Context, url, to string) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	response, err := s.client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("GET %s: %s", url, response.Status)
	}
	stallTimer := time.AfterFunc(stallTimeout, func() { cancel(fmt.Errorf("nothing came for %s", stallTimeout)) })
	defer stallTimer.Stop()
	err = writeExecutable(to, progressReader{response.Body, func() { stallTimer.Reset(stallTimeout) }})
	if cause := context.Cause(ctx); cause != nil {
		err = cause
	}
	if err != nil {
		return fmt.Errorf("GET %s: %w", url, err)
	}
	return nil
}

// progressReader calls onProgress after every read that returns data.
type progressReader struct {
	io.Reader
	onProgress func()
}

func (r progressReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if n > 0 {
		r.onProgress()
	}
	return n, err
}

// writeExecutable copies a reader to a new executable file, and fails if it exceeds maxFileSize.
func writeExecutable(to string, from io.Reader) error {
	out, err := os.OpenFile(to, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o755)
	if err != nil {
		return err
	}
	n, err := io.Copy(out, io.LimitReader(from, maxFileSize+1))
	if n > maxFileSize {
		err = fmt.Errorf("more than %d bytes", maxFileSize)
	}
	return errors.Join(err, out.Close())
}

func verifyChecksum(file, sum string) error {
	in, err := os.Open(file)
	if err != nil {
		return err
	}
	defer in.Close()
	h := sha256.New()
	if len(sum) == 2*sha512.Size {
		h = sha512.New()
	}
	if _, err := io.Copy(h, in); err != nil {
		return err
	}
	if got := hex.EncodeToString(h.Sum(nil)); got != sum {
		return fmt.Errorf("checksum is %s, want %s", got, sum)
	}
	return nil
}

// extractPrograms creates dir and fills it with f.Programs from a downloaded file, which is an archive or a single
// program.
func extractPrograms(file string, f File, dir string) error {
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}
	if !strings.HasSuffix(f.URL, ".tgz") && !strings.HasSuffix(f.URL, ".tar.gz") {
		return os.Rename(file, filepath.Join(dir, f.Programs[0]))
	}
	in, err := os.Open(file)
	if err != nil {
		return err
	}
	defer in.Close()
	unzipped, err := gzip.NewReader(in)
	if err != nil {
		return err
	}
	missing := slices.Clone(f.Programs)
	for archive := tar.NewReader(unzipped); len(missing) > 0; {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return fmt.Errorf("it lacks %s", strings.Join(missing, ", "))
		}
		if err != nil {
			return err
		}
		name := path.Base(header.Name)
		i := slices.Index(missing, name)
		if i < 0 || header.Typeflag != tar.TypeReg {
			continue
		}
		if err := writeExecutable(filepath.Join(dir, name), archive); err != nil {
			return err
		}
		missing = slices.Delete(missing, i, i+1)
	}
	return nil
}
