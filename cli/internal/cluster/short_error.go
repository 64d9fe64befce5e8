package cluster

import "regexp"

// quotedURL matches the start of a url.Error's text, which the API server also passes on from its requests to kubelets.
var quotedURL = regexp.MustCompile(`(?:\w+ )?"(?:https?|wss?)://([^/"]+)[^"]*"`)

// WithoutURLs returns err with each URL in its text replaced by the host. The URL of an exec request has the whole
// command.
func WithoutURLs(err error) error {
	if err == nil {
		return nil
	}
	return shortError{err}
}

type shortError struct{ error }

func (e shortError) Error() string { return quotedURL.ReplaceAllString(e.error.Error(), "$1") }
func (e shortError) Unwrap() error { return e.error }
