package claim

// Deprecated: Use Verify.
func (s SignedClaim) Open(node, uid string, key SigningKey) (Claim, error) {
	return s.Verify(node, uid, key)
}
