package input

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/kithnet/kith/policy/flow"
)

// Flows reads the records that `kith flows -o json` wrote to a file.
func Flows(name string) ([]flow.Record, error) {
	text, err := ReadFile(name, MaxFlows)
	if err != nil {
		return nil, fmt.Errorf("read flows: %w", err)
	}
	return parseFlows(name, text)
}

// parseFlows decodes a sequence of JSON flow records. A record may span several lines, as in the output of jq. It skips
// the records of the node firewall, which an export may include.
func parseFlows(name string, text []byte) (all []flow.Record, err error) {
	hasFirewallRecords := false
	for records := json.NewDecoder(bytes.NewReader(text)); ; {
		rest := bytes.TrimLeft(text[records.InputOffset():], " \t\r\n")
		if len(rest) == 0 && len(all) == 0 && hasFirewallRecords {
			return nil, fmt.Errorf("%s has only records of the node firewall, not of pods; export the flows without --firewall", name)
		} else if len(rest) == 0 {
			return all, nil
		}
		var r flow.Record
		if rest[0] != '{' {
			err = errors.New("expected one JSON object per flow record, as written by `kith flows -o json`")
		} else if err = records.Decode(&r); err != nil {
			err = describeJSONError(err)
		} else if r.Firewall != "" {
			hasFirewallRecords = true
			continue
		} else {
			err = validateRecord(r)
		}
		if err != nil {
			return nil, fmt.Errorf("%s:%d: %w", name, 1+bytes.Count(text[:len(text)-len(rest)], []byte("\n")), err)
		}
		all = append(all, r)
	}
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
	case r.Lost > 0:
	case !r.Source.Address.IsValid() || !r.Destination.Address.IsValid():
		return errors.New("source.address or destination.address is missing; expected a record written by `kith flows -o json`")
	case r.Verdict != flow.Allowed && r.Verdict != flow.Denied:
		return fmt.Errorf("verdict is %q; expected allowed or denied", r.Verdict)
	case r.Direction != flow.Ingress && r.Direction != flow.Egress:
		return fmt.Errorf("end is %q; expected ingress or egress", r.Direction)
	}
	return nil
}
