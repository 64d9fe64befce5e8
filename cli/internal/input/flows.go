package input

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"reflect"
	"slices"
	"time"

	"github.com/kithnet/kith/policy/flow"
)

// Flows reads the records that `kith flows -o json` wrote to a file. The records share their Owners and Decisions, so
// the caller must not modify those.
func Flows(name string) ([]flow.Record, error) {
	file, err := os.Open(name)
	if err != nil {
		return nil, fmt.Errorf("read flows: %w", err)
	}
	defer func() { _ = file.Close() }()
	return parseFlows(newTextReader(name, file, MaxFlows))
}

// parseFlows decodes a sequence of JSON flow records. A record may span several lines, as in the output of jq. It skips
// the records of the node firewall, which an export may include.
func parseFlows(text *textReader) (all []flow.Record, err error) {
	var unparsed bytes.Buffer // what the decoder has read, from the start of the current record
	records, shared := json.NewDecoder(io.TeeReader(text, &unparsed)), sharedValues{map[ownerKey]*flow.Owner{}, map[string]*flow.Decision{}}
	line, offset, hasFirewallRecords := 1, int64(0), false
	for {
		records.More() // skips the whitespace before a record
		line += bytes.Count(unparsed.Next(int(records.InputOffset()-offset)), []byte("\n"))
		offset = records.InputOffset()
		r, err := decodeRecord(records, bytes.TrimLeft(unparsed.Bytes(), " \t\r\n"))
		switch {
		case text.err != nil && !errors.Is(text.err, io.EOF):
			return nil, fmt.Errorf("read flows: %w", text.err)
		case errors.Is(err, io.EOF) && len(all) == 0 && hasFirewallRecords:
			return nil, fmt.Errorf("%s has only records of the node firewall, not of pods; export the flows without --firewall", text.name)
		case errors.Is(err, io.EOF):
			return all, nil
		case err != nil:
			return nil, fmt.Errorf("%s:%d: %w", text.name, line, err)
		case r.Firewall != "":
			hasFirewallRecords = true
		default:
			all = append(withRoomForRest(all, text.fractionRead()), shared.share(r))
		}
	}
}

// decodeRecord returns the next record, or io.EOF. start is the beginning of its text.
func decodeRecord(records *json.Decoder, start []byte) (r flow.Record, err error) {
	if len(start) == 0 {
		return r, io.EOF
	}
	if start[0] != '{' {
		return r, errors.New("expected one JSON object per flow record, as written by `kith flows -o json`")
	}
	if err := records.Decode(&r); err != nil {
		return r, describeJSONError(err)
	}
	return r, validateRecord(r)
}

// withRoomForRest grows a full slice to the expected number of records. The small steps of append would keep two
// copies of nearly all records in memory.
func withRoomForRest(all []flow.Record, fractionRead float64) []flow.Record {
	const margin, maxFactor = 1.1, 32
	if len(all) < cap(all) {
		return all
	}
	return slices.Grow(all, int(float64(len(all))*(min(margin/fractionRead, maxFactor)-1)))
}

type ownerKey struct{ namespace, pod, workload, node string }

// sharedValues holds the latest Owner of each pod or node, and the latest Decision with each reason.
type sharedValues struct {
	owners    map[ownerKey]*flow.Owner
	decisions map[string]*flow.Decision
}

// share replaces the parts of r that an earlier record has too.
func (s sharedValues) share(r flow.Record) flow.Record {
	r.Source.Owner, r.Destination.Owner = s.owner(r.Source.Owner), s.owner(r.Destination.Owner)
	if r.Decision != nil {
		if !reflect.DeepEqual(s.decisions[r.Reason], r.Decision) {
			s.decisions[r.Reason] = r.Decision
		}
		r.Decision = s.decisions[r.Reason]
	}
	return r
}

func (s sharedValues) owner(o *flow.Owner) *flow.Owner {
	if o == nil {
		return nil
	}
	key := ownerKey{o.Namespace, o.Pod, o.Workload, o.Node}
	if known := s.owners[key]; known == nil || !maps.Equal(known.Labels, o.Labels) {
		s.owners[key] = o
	}
	return s.owners[key]
}

func describeJSONError(err error) error {
	var syntax *json.SyntaxError
	var mismatch *json.UnmarshalTypeError
	var timestamp *time.ParseError
	switch {
	case errors.Is(err, io.ErrUnexpectedEOF), errors.As(err, &syntax):
		return errors.New("the flow record is truncated or is not valid JSON; remove it or export the flows again")
	case errors.As(err, &mismatch):
		return fmt.Errorf("field %q of the flow record cannot be a JSON %s", mismatch.Field, mismatch.Value)
	case errors.As(err, &timestamp):
		return fmt.Errorf("invalid time %q; use the format 2026-01-31T12:00:00Z", timestamp.Value)
	}
	return fmt.Errorf("invalid value in the flow record: %w", err)
}

// validateRecord rejects JSON objects that are not flow records. They would otherwise decode as empty records, and be
// counted as connections that no policy affects.
func validateRecord(r flow.Record) error {
	switch {
	case r.Lost > 0 || r.Firewall != "":
	case !r.Source.Address.IsValid() || !r.Destination.Address.IsValid():
		return errors.New("source.address or destination.address is missing; expected a record written by `kith flows -o json`")
	case r.Verdict != flow.Allowed && r.Verdict != flow.Denied:
		return fmt.Errorf("verdict is %q; expected allowed or denied", r.Verdict)
	case r.Direction != flow.Ingress && r.Direction != flow.Egress:
		return fmt.Errorf("end is %q; expected ingress or egress", r.Direction)
	}
	return nil
}
