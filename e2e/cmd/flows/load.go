package main

import (
	"encoding/json"
	"fmt"
	"net"
	"os"
	"strconv"
	"sync"
	"time"
)

// concurrentDialers is the number of goroutines that open connections.
const concurrentDialers = 4

// measureRate calls op repeatedly from several goroutines for the given number of seconds, and prints the calls per
// second as JSON.
func measureRate(seconds string, goroutines int, op func() error) error {
	n, err := strconv.Atoi(seconds)
	if err != nil {
		return err
	}
	start := time.Now()
	end := start.Add(time.Duration(n) * time.Second)
	counts, errs := make([]int, goroutines), make([]error, goroutines)
	var all sync.WaitGroup
	for i := range goroutines {
		all.Go(func() {
			for time.Now().Before(end) && errs[i] == nil {
				if errs[i] = op(); errs[i] == nil {
					counts[i]++
				}
			}
		})
	}
	all.Wait()
	sum := 0
	for i, c := range counts {
		sum += c
		if errs[i] != nil {
			return errs[i]
		}
	}
	return json.NewEncoder(os.Stdout).Encode(map[string]float64{"perSecond": float64(sum) / time.Since(start).Seconds()})
}

// measureConnectRate opens TCP connections as fast as it can. It closes each with a reset, so that no source port stays
// in TIME_WAIT.
func measureConnectRate(seconds, address string) error {
	return measureRate(seconds, concurrentDialers, func() error {
		conn, err := net.DialTimeout("tcp", address, 5*time.Second)
		if err != nil {
			return err
		}
		if err := conn.(*net.TCPConn).SetLinger(0); err != nil {
			return err
		}
		return conn.Close()
	})
}

// floodUDP sends datagrams from one socket as fast as it can.
func floodUDP(seconds, address string) error {
	conn, err := net.Dial("udp", address)
	if err != nil {
		return err
	}
	defer conn.Close()
	return measureRate(seconds, 1, func() error {
		if _, err := conn.Write([]byte("denied")); err != nil {
			return fmt.Errorf("flood: %w", err)
		}
		return nil
	})
}
