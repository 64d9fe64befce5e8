// Command webload is the replicated Service of the migration test, and its client.
//
//	webload serve          responds on ports 8080 and 8081 with the MTU of eth0, which identifies the pod's CNI plugin
//	webload get URL FILE   opens a connection every 50 ms, and appends its start time and the response, or "-", to FILE
package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	err := fmt.Errorf("unknown arguments %q", os.Args[1:])
	if len(os.Args) == 2 && os.Args[1] == "serve" {
		err = serve(ctx)
	} else if len(os.Args) == 4 && os.Args[1] == "get" {
		err = recordRequests(ctx, os.Args[2], os.Args[3])
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "webload:", err)
		os.Exit(1)
	}
}

func serve(ctx context.Context) error {
	eth0, err := net.InterfaceByName("eth0")
	if err != nil {
		return err
	}
	failed := make(chan error, 2)
	for _, address := range []string{":8080", ":8081"} {
		go func() {
			failed <- http.ListenAndServe(address, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, eth0.MTU) }))
		}()
	}
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
		time.Sleep(4 * time.Second) // keep serving until kube-proxy has removed the endpoint
		return nil
	}
}

func recordRequests(ctx context.Context, url, file string) error {
	out, err := os.OpenFile(file, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer out.Close()
	// The timeout is shorter than TCP's first SYN retransmission, so that a lost packet fails the request.
	client := http.Client{Timeout: 900 * time.Millisecond, Transport: &http.Transport{DisableKeepAlives: true}}
	for tick := time.Tick(50 * time.Millisecond); ctx.Err() == nil; <-tick {
		go func(start time.Time) {
			result := []byte("-")
			if response, err := client.Get(url); err == nil {
				if body, err := io.ReadAll(response.Body); err == nil {
					result = body
				}
				response.Body.Close()
			}
			fmt.Fprintf(out, "%d %s\n", start.UnixMilli(), result)
		}(time.Now())
	}
	return nil
}
