package nft

import "errors"

// Pupil is the former name of SetWriter.
//
// Deprecated: Use SetWriter.
type Pupil = SetWriter

// Pupil is the former name of SetWriter.
//
// Deprecated: Use SetWriter.
func (t *Table) Pupil() *SetWriter { return t.SetWriter() }

// CanOffload always returns an error, because connections are no longer offloaded to a flowtable.
//
// Deprecated: Use CanMark and enforce.FastPath.
func CanOffload() error {
	return errors.New("flowtable offload was replaced by the fast path for established connections")
}

// Offload does nothing: every packet still passes the table.
//
// Deprecated: Use enforce.FastPath.
func (*Table) Offload([]string) error { return nil }
