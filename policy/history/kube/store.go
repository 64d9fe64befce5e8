// Package kube reads and writes TrafficHistory objects through the Kubernetes API.
//
// Invariant: an update carries the resource version and the metadata that were read, so it loses no other writer's
// change.
//
// Out of scope: when to write, and what (package recorder).
package kube

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/rest"

	"github.com/kithnet/kith/policy/history"
	"github.com/kithnet/kith/policy/history/recorder"
)

// Store implements recorder.Store with the REST client of any API group.
type Store struct{ Client rest.Interface }

// Get returns a namespace's object. A malformed object has an empty history, so that the next write replaces it.
func (s Store) Get(ctx context.Context, namespace string) (recorder.TrafficHistory, error) {
	body, err := send(ctx, s.Client.Get().AbsPath(history.Path(namespace)))
	if apierrors.IsNotFound(err) {
		return recorder.TrafficHistory{}, nil
	}
	if err != nil {
		return recorder.TrafficHistory{}, err
	}
	o, err := parseMetadata(body)
	if err != nil {
		return o, err
	}
	if o.History, err = history.Decode(body); errors.Is(err, history.ErrMalformed) {
		return o, nil
	}
	return o, err
}

// Put creates or updates a namespace's object, and returns its UID.
func (s Store) Put(ctx context.Context, namespace string, o recorder.TrafficHistory) (string, error) {
	request, metadata := s.Client.Put().AbsPath(history.Path(namespace)), o.Metadata
	if metadata == nil {
		request, metadata = s.Client.Post().AbsPath(history.CollectionPath(namespace)), json.RawMessage(`{"name":"`+history.ObjectName+`"}`)
	}
	body, err := history.Encode(o.History, metadata)
	if err == nil {
		_, err = history.Decode(body) // the next writer would replace a malformed object, and lose its entries
	}
	if err != nil {
		return "", fmt.Errorf("%w: %w", recorder.ErrNamespaceRefuses, err)
	}
	body, err = send(ctx, request.SetHeader("Content-Type", runtime.ContentTypeJSON).Body(body))
	switch {
	case err == nil:
		written, err := parseMetadata(body)
		return written.UID, err
	case apierrors.IsConflict(err), apierrors.IsAlreadyExists(err), apierrors.IsNotFound(err) && o.Metadata != nil:
		return "", recorder.ErrConflict
	case apierrors.IsNotFound(err) && !strings.Contains(err.Error(), "namespaces"):
		return "", fmt.Errorf("the CRD %s.%s is not installed", history.Resource, history.Group)
	case apierrors.IsNotFound(err), apierrors.IsForbidden(err), apierrors.IsInvalid(err), apierrors.IsBadRequest(err), apierrors.IsRequestEntityTooLargeError(err):
		return "", fmt.Errorf("%w: %w", recorder.ErrNamespaceRefuses, err)
	}
	return "", err
}

// send returns the response's JSON, or the API server's status as an error.
func send(ctx context.Context, request *rest.Request) ([]byte, error) {
	result := request.SetHeader("Accept", runtime.ContentTypeJSON).MaxRetries(0).Do(ctx)
	body, _ := result.Raw()
	return body, result.Error()
}

func parseMetadata(body []byte) (recorder.TrafficHistory, error) {
	var object struct {
		Metadata json.RawMessage `json:"metadata"`
	}
	var metadata struct {
		UID string `json:"uid"`
	}
	if err := errors.Join(json.Unmarshal(body, &object), json.Unmarshal(object.Metadata, &metadata)); err != nil {
		return recorder.TrafficHistory{}, fmt.Errorf("parse the API server's response: %w", err)
	}
	return recorder.TrafficHistory{Metadata: object.Metadata, UID: metadata.UID}, nil
}
