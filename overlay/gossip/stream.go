package gossip

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
)

// streamHeaderLength is the size of an encrypted stream's header: a type byte and a 32-bit message length.
const streamHeaderLength = 5

var (
	errStreamSize    = errors.New("stream exceeds the size limit")
	errUndecryptable = errors.New("not encrypted with any of the cluster's keys")
	errUnreadable    = errors.New("malformed gossip message")
)

// checkedStream is a gossip TCP connection. It passes the remote side's first message to memberlist only after the
// whole message has arrived, has been decrypted, and has been found safe to parse.
type checkedStream struct {
	net.Conn
	keys             func() [][]byte
	quota            *streamQuota // the remote side's quota for an inbound stream; nil for an outbound one
	message          bytes.Buffer
	firstMessageRead bool
}

func (s *checkedStream) Read(b []byte) (int, error) {
	if !s.firstMessageRead {
		s.firstMessageRead = true
		if err := s.readFirstMessage(); err != nil {
			return 0, err
		}
	}
	if s.message.Len() > 0 {
		return s.message.Read(b)
	}
	return meteredReader{s}.Read(b)
}

func (s *checkedStream) readFirstMessage() error {
	if _, err := io.CopyN(&s.message, meteredReader{s}, streamHeaderLength); err != nil {
		return err
	}
	head := bytes.Clone(s.message.Bytes())
	length := binary.BigEndian.Uint32(head[1:])
	if head[0] != encryptMsg || length > maxStreamBytes {
		return errUndecryptable
	}
	if _, err := io.CopyN(&s.message, meteredReader{s}, int64(length)); err != nil {
		return err
	}
	text, ok := decryptMessage(s.keys(), s.message.Bytes()[streamHeaderLength:], head)
	if !ok {
		return errUndecryptable
	}
	if !isSafeStream(text) {
		return errUnreadable
	}
	return nil
}

func (s *checkedStream) Close() error {
	if s.quota != nil {
		s.quota.release()
	}
	return s.Conn.Close()
}

// meteredReader reads from the connection, and charges the bytes to the stream's quota.
type meteredReader struct{ *checkedStream }

func (r meteredReader) Read(b []byte) (int, error) {
	n, err := r.Conn.Read(b)
	if n > 0 && r.quota != nil && !r.quota.reserveBytes(n) {
		return 0, errStreamSize
	}
	return n, err
}
