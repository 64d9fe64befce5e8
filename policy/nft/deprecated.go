package nft

// Pupil is the former name of SetWriter.
//
// Deprecated: Use SetWriter.
type Pupil = SetWriter

// Pupil is the former name of SetWriter.
//
// Deprecated: Use SetWriter.
func (t *Table) Pupil() *SetWriter { return t.SetWriter() }
