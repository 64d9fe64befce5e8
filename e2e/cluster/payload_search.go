package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
)

// maxPacketLen is the maximum number of bytes read per packet.
const maxPacketLen = 1 << 16

// PayloadSearch looks for a marker string in the payload of all packets in a network namespace. For each match, it
// collects the rest of the line after the marker.
type PayloadSearch struct {
	socket     *packetSocket
	done       chan struct{}
	reader     sync.WaitGroup
	linesFound map[string]int
	packets    int
}

// SearchUnderlay searches the packets between the nodes.
func (c *Cluster) SearchUnderlay(marker string) (*PayloadSearch, error) {
	return startSearch(c.underlayNetns(), marker)
}

// SearchNode searches the packets on all interfaces of a node, including those of the mesh.
func (c *Cluster) SearchNode(node, marker string) (*PayloadSearch, error) {
	return startSearch(node, marker)
}

func startSearch(namespace, marker string) (*PayloadSearch, error) {
	s := &PayloadSearch{done: make(chan struct{}), linesFound: map[string]int{}}
	err := inNetns(namespace, func() (err error) {
		s.socket, err = openPacketSocket([]bpf.Instruction{bpf.RetConstant{Val: maxPacketLen}})
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("capture on %s: %w", namespace, err)
	}
	s.reader.Go(func() {
		s.socket.read(s.done, func(packet []byte, _ *unix.SockaddrLinklayer) {
			s.packets++
			if _, rest, found := bytes.Cut(packet, []byte(marker)); found {
				line, _, _ := bytes.Cut(rest, []byte("\n"))
				s.linesFound[string(line)]++
			}
		})
	})
	return s, nil
}

// Stop ends the search, and returns each line that followed the marker with the number of packets that contained it. It
// fails if the search saw no packet at all, or missed any.
func (s *PayloadSearch) Stop() (map[string]int, error) {
	var err error
	for queued := 1; queued > 0 && err == nil; queued, err = unix.IoctlGetInt(s.socket.fd, unix.SIOCINQ) {
		time.Sleep(100 * time.Millisecond)
	}
	missed, statsErr := s.socket.drops()
	close(s.done)
	s.reader.Wait()
	if missed > 0 || s.packets == 0 {
		err = fmt.Errorf("the capture read %d packets and missed %d", s.packets, missed)
	}
	return s.linesFound, errors.Join(err, statsErr, unix.Close(s.socket.fd))
}
