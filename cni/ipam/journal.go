package ipam

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"net/netip"
	"strconv"
)

// formatVersion is the version in the journal's header, which is its first line.
//
// Each line has the CRC-32C of a JSON entry as eight hex digits, a space, the entry and a newline. A last line that is
// incomplete or fails its checksum is a torn write, and is ignored. Any other invalid line is corruption.

const formatVersion = 1

var (
	errChecksum    = errors.New("checksum mismatch")
	errNewerFormat = errors.New("a newer release wrote this file: run that release, or delete the file to have it rebuilt")
)

func checksum(data []byte) uint32 {
	return crc32.Checksum(data, crc32.MakeTable(crc32.Castagnoli))
}

func encodeLine(e journalEntry) ([]byte, error) {
	body, err := json.Marshal(e.toV1())
	if err != nil {
		return nil, fmt.Errorf("encode %s: %w", e.Op, err)
	}
	return fmt.Appendf(nil, "%08x %s\n", checksum(body), body), nil
}

func decodeLine(line []byte) (journalEntry, error) {
	if len(line) < 10 || line[8] != ' ' {
		return journalEntry{}, errChecksum
	}
	sum, err := strconv.ParseUint(string(line[:8]), 16, 32)
	if err != nil || uint32(sum) != checksum(line[9:]) {
		return journalEntry{}, errChecksum
	}
	var e entryV1
	if err := json.Unmarshal(line[9:], &e); err != nil {
		return journalEntry{}, fmt.Errorf("decode: %w", err)
	}
	return e.toEntry(), nil
}

// parseJournal replays a journal and returns the resulting state.
func parseJournal(data []byte) (*allocationState, error) {
	st := newState()
	for n := 1; len(data) > 0; n++ {
		line, rest, terminated := bytes.Cut(data, []byte("\n"))
		e, err := decodeLine(line)
		torn := !terminated || errors.Is(err, errChecksum) && len(rest) == 0
		// Line 1, the header, cannot be a torn write, because it was written before the file was renamed into place.
		if torn && n > 1 {
			return st, nil
		}
		if err == nil && e.Op == opHeader && e.Version > formatVersion {
			return nil, fmt.Errorf("line %d has format version %d: %w", n, e.Version, errNewerFormat)
		}
		if err == nil {
			err = st.replayEntry(e, n)
		}
		if err != nil {
			return nil, fmt.Errorf("line %d is damaged: %w", n, err)
		}
		data = rest
	}
	return st, nil
}

func (st *allocationState) replayEntry(e journalEntry, n int) error {
	if n == 1 {
		if e.Op != opHeader || e.Version != formatVersion {
			return fmt.Errorf("not an address store of version %d", formatVersion)
		}
		return nil
	}
	if err := st.validate(e); err != nil {
		return err
	}
	st.apply(e)
	return nil
}

// encode returns a compacted journal: the fewest entries that reproduce st when replayed.
func (st *allocationState) encode() ([]byte, error) {
	entries := []journalEntry{{Op: opHeader, Version: formatVersion}}
	for _, addr := range st.freed.order {
		last, freedAt := &entries[len(entries)-1], st.recentlyFreed[addr]
		if last.Op == opQueueFreed && last.Time.Equal(freedAt) && len(last.Addresses) < 256 {
			last.Addresses = append(last.Addresses, addr)
		} else {
			entries = append(entries, journalEntry{Op: opQueueFreed, Addresses: []netip.Addr{addr}, Time: freedAt})
		}
	}
	if len(st.holds) > 0 {
		entries = append(entries, journalEntry{Op: opQueueFreed, Holds: st.holds})
	}
	for _, a := range st.list() {
		entries = append(entries, journalEntry{Op: opPutAttachment, Attachment: &a})
	}
	var data []byte
	for _, e := range entries {
		line, err := encodeLine(e)
		if err != nil {
			return nil, err
		}
		data = append(data, line...)
	}
	return data, nil
}
