package gossip

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
)

// streamHeaderLength is the size of an encrypted stream's header: a type byte and a 32-bit message length.
const streamHead = 5

var (
	errStreamSize = errors.New("stream exceeds the size limit")
	errStranger   = errors.New("not encrypted with any of the cluster's keys")
	errUnreadable = errors.New("malformed gossip message")
)

// checkedStream is a gossip TCP connection. It passes the remote side's first message to memberlist only after all of
// it has arrived, been decrypted and been found safe to parse.
type stream struct {
	net.Conn
	keys    func() [][]byte
	quota   *quota // the remote side's quota for an inbound stream; nil for an outbound one
	message bytes.Buffer
	started bool
}

func (s *stream) Read(b []byte) (int, error) {
	if !s.started {
		s.started = true
		if err := s.start(); err != nil {
			return 0, err
		}
	}
	if s.message.Len() > 0 {
		return s.message.Read(b)
	}
	return charged{s}.Read(b)
}

func (s *stream) start() error {
	if _, err := io.CopyN(&s.message, charged{s}, streamHead); err != nil {
		return err
	}
	head := bytes.Clone(s.message.Bytes())
	length := binary.BigEndian.Uint32(head[1:])
	if head[0] != encryptMsg || length > maxStream {
		return errStranger
	}
	if _, err := io.CopyN(&s.message, charged{s}, int64(length)); err != nil {
		return err
	}
	text, ok := open(s.keys(), s.message.Bytes()[streamHead:], head)
	if !ok {
		return errStranger
	}
	if !streamIsPlain(text) {
		return errUnreadable
	}
	return nil
}

func (s *stream) Close() error {
	if s.quota != nil {
		s.quota.leave()
	}
	return s.Conn.Close()
}

// meteredReader reads from the connection, and charges the bytes to the stream's quota.
type charged struct{ *stream }

func (c charged) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 && c.quota != nil && !c.quota.read(n) {
		return 0, errStreamSize
	}
	return n, err
}
