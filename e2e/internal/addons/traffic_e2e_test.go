//go:build e2e

package addons

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

// traffic is what must work and what must be denied at one point of the test.
type traffic struct {
	clients  []int             // host numbers
	pages    map[string]string // text that each URL must return
	targets  map[string]int    // number of Prometheus' targets by job
	unwanted []fixture.Connection
}

// recordedTraffic returns the traffic from which the policies are suggested.
func recordedTraffic(nodes int) *traffic {
	return &traffic{
		clients: []int{recordedClient},
		pages: map[string]string{
			"https://shop.example.com/hostname":                              "web-",
			"http://shop.example.com/dial?host=api&port=80&request=hostname": `"responses":["api-`,
		},
		targets: map[string]int{"kubelet": nodes, "monitoring": nodes, "metallb-system": nodes + 1, "traefik": 1, "shop": 1},
	}
}

// get requests a URL from the external host, on a new connection to the load balancer IP.
func get(c *fixture.Cluster, client int, url string) (string, error) {
	return c.OutsideRun(c.T.Context(), "curl", "-fksS", "--noproxy", "*", "--max-time", "20", "--connect-timeout", "10",
		"--interface", address(c, client), "--connect-to", "::"+address(c, loadBalancer)+":", url)
}

func (tr *traffic) checkPages(c *fixture.Cluster) error {
	for _, client := range tr.clients {
		for url, want := range tr.pages {
			body, err := get(c, client, url)
			if err != nil {
				return err
			}
			if err := fixture.Contains(body, want); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkScrapes returns an error unless Prometheus has scraped every target after the given time.
func (tr *traffic) checkScrapes(c *fixture.Cluster, after time.Time) error {
	var response struct {
		Data struct {
			ActiveTargets []struct {
				Labels               struct{ Job string }
				ScrapeURL, LastError string
				LastScrape           time.Time
			}
		}
	}
	body, err := get(c, recordedClient, "http://monitoring.example.com/api/v1/targets?state=active")
	if err := errors.Join(err, json.Unmarshal([]byte(body), &response)); err != nil {
		return err
	}
	got := map[string]int{}
	for _, target := range response.Data.ActiveTargets {
		if target.LastError != "" || target.LastScrape.Before(after) {
			return fmt.Errorf("%s was last scraped at %s, with the error %q", target.ScrapeURL, target.LastScrape, target.LastError)
		}
		got[target.Labels.Job]++
	}
	if !maps.Equal(got, tr.targets) {
		return fmt.Errorf("got the targets %v, want %v", got, tr.targets)
	}
	return nil
}

// checkMetricsAPI returns an error unless the aggregated API has a sample of every node from after the given time.
func checkMetricsAPI(c *fixture.Cluster, after time.Time) error {
	for _, node := range c.Members {
		var sample struct{ Timestamp time.Time }
		body, err := c.Kubectl(c.T.Context(), "get", "--request-timeout=20s", "--raw", "/apis/metrics.k8s.io/v1beta1/nodes/"+node.Name)
		if err := errors.Join(err, json.Unmarshal([]byte(body), &sample)); err != nil {
			return err
		}
		if sample.Timestamp.Before(after) {
			return fmt.Errorf("got a sample of %s from %s, want one after %s", node.Name, sample.Timestamp, after)
		}
	}
	return nil
}

// checkWebhook returns an error unless MetalLB's webhook rejects an invalid pool.
func checkWebhook(c *fixture.Cluster) error {
	return fixture.Contains(fmt.Sprint(c.Apply(c.T.Context(), addressPool("invalid"))), "denied the request")
}

// requireSettled waits until every add-on works. From then on, each wanted request must pass at its first attempt, and
// each unwanted connection must time out.
func (tr *traffic) requireSettled(c *fixture.Cluster) {
	start := time.Now()
	awaitRollouts(c)
	c.Poller.Interval = 2 * time.Second
	c.Await("the Ingresses answer", func() error { return tr.checkPages(c) })
	c.Await("Prometheus scrapes all targets", func() error { return tr.checkScrapes(c, start) })
	c.Await("the metrics API has new samples", func() error { return checkMetricsAPI(c, start) })
	c.Await("the webhook answers", func() error { return checkWebhook(c) })
	for range 5 {
		c.Must(tr.checkPages(c))
	}
	c.Must(fixture.CheckDenied(tr.unwanted...))
}

// requireNoFailureDuring sends wanted requests while the policies change, and requires that each of them passes. It
// tries no unwanted connection, because a denial would end a trial.
func (tr *traffic) requireNoFailureDuring(c *fixture.Cluster, change func()) {
	ctx, cancel := context.WithCancel(c.T.Context())
	var sender sync.WaitGroup
	defer sender.Wait()
	defer cancel()
	sender.Go(func() {
		rounds := 0
		for ; ctx.Err() == nil; time.Sleep(200 * time.Millisecond) {
			rounds++
			if err := errors.Join(tr.checkPages(c), checkWebhook(c)); err != nil {
				c.T.Errorf("a request failed while the policies changed: %v", err)
			}
		}
		c.T.Logf("sent %d rounds of requests while the policies changed", rounds)
	})
	change()
}

// sendDuring sends wanted requests and unwanted connections while an event runs. The requests may fail, because every
// workload has one replica. No pod may connect, but a node that has rebooted has no firewall until its agent runs.
func (tr *traffic) sendDuring(c *fixture.Cluster, event func()) {
	ctx, cancel := context.WithCancel(c.T.Context())
	var senders sync.WaitGroup
	defer senders.Wait()
	defer cancel()
	senders.Go(func() {
		var rounds, failed int
		for ; ctx.Err() == nil; time.Sleep(time.Second) {
			if rounds++; tr.checkPages(c) != nil {
				failed++
			}
		}
		c.T.Logf("%d of %d rounds of requests failed during the event", failed, rounds)
	})
	senders.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(time.Second) {
			for i, err := range fixture.DialAll(fixture.DenialTimeout, tr.unwanted...) {
				if err == nil && tr.unwanted[i].Netns != outsideNetns(c) {
					c.T.Errorf("%s: connected during the event", tr.unwanted[i].Name)
				}
			}
		}
	})
	event()
}

func outsideNetns(c *fixture.Cluster) string { return fixture.NodeNetns(c.Name + "-out") }
