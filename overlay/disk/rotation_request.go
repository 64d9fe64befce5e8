package disk

const rotationRequestFile = "rotation-request"

// rotationRequestRecord is the stored form of a request to rotate the WireGuard keys.
type rotationRequestRecord struct {
	Generation uint32 `json:"generation"`
}

// LoadRotationRequest returns the last key generation that an operator requested, or 0 if there was no request.
func (d Dir) LoadRotationRequest() (uint32, error) {
	var r rotationRequestRecord
	err := d.load(rotationRequestFile, &r)
	return r.Generation, err
}

// SaveRotationRequest stores the key generation that an operator requested.
func (d Dir) SaveRotationRequest(generation uint32) error {
	return d.save(rotationRequestFile, rotationRequestRecord{Generation: generation})
}
