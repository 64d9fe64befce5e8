package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
)

// Request is what the API server is asked for.
type Request struct {
	Verb, Path string
	Body       *unstructured.Unstructured
	Dry        bool // it only says what it would do
}

func (k *Client) Send(ctx context.Context, r Request) (*unstructured.Unstructured, error) {
	ctx, cancel := WithTimeout(ctx, k.Timeout)
	defer cancel()
	ask := k.API.CoreV1().RESTClient().Verb(r.Verb).AbsPath(r.Path).SetHeader("Accept", "application/json")
	if r.Dry {
		ask = ask.Param("dryRun", "All")
	}
	if r.Body != nil {
		text, err := json.Marshal(r.Body.Object)
		if err != nil {
			return nil, fmt.Errorf("write object: %w", err)
		}
		ask = ask.SetHeader("Content-Type", "application/json").Body(text)
	}
	answer := ask.Do(ctx)
	text, _ := answer.Raw()
	if err := answer.Error(); err != nil { // which, other than Raw's, has what the server says
		return nil, fmt.Errorf("%s %s: %w", strings.ToLower(r.Verb), r.Path, err)
	}
	out := &unstructured.Unstructured{}
	if err := json.Unmarshal(text, &out.Object); err != nil {
		return nil, fmt.Errorf("read the answer to %s %s: %w", strings.ToLower(r.Verb), r.Path, err)
	}
	return out, nil
}

// Put makes an object, or replaces the one that is there.
func (k *Client) Put(ctx context.Context, path string, u *unstructured.Unstructured) error {
	_, err := k.Send(ctx, Request{Verb: "POST", Path: path, Body: u})
	if !apierrors.IsAlreadyExists(err) {
		return err
	}
	return k.Edit(ctx, path+"/"+u.GetName(), func(old *unstructured.Unstructured) error {
		version := old.GetResourceVersion()
		*old = *u.DeepCopy()
		old.SetResourceVersion(version)
		return nil
	})
}

// Edit changes an object as it is now, also if others do so at the same time. It writes nothing if change returns an error.
func (k *Client) Edit(ctx context.Context, path string, change func(*unstructured.Unstructured) error) error {
	const tries = 5
	for n := 1; ; n++ {
		u, err := k.Send(ctx, Request{Verb: "GET", Path: path})
		if err != nil {
			return err
		}
		if err := change(u); err != nil {
			return err
		}
		_, err = k.Send(ctx, Request{Verb: "PUT", Path: path, Body: u})
		if !apierrors.IsConflict(err) || n == tries {
			return err
		}
	}
}
