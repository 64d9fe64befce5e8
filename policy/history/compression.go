package history

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"io"
)

// compress returns the JSON of c in the gzip format.
func compress(c storedContent) ([]byte, error) {
	var out bytes.Buffer
	w := gzip.NewWriter(&out)
	err := errors.Join(json.NewEncoder(w).Encode(c), w.Close())
	return out.Bytes(), err
}

// decompress reverses compress. It reads at most MaxBytes, because any node may have written the data.
func decompress(data []byte) (c storedContent, err error) {
	r, err := gzip.NewReader(bytes.NewReader(data))
	if err != nil {
		return c, err
	}
	text, err := io.ReadAll(io.LimitReader(r, MaxBytes))
	if err == nil {
		err = json.Unmarshal(text, &c)
	}
	return c, err
}
