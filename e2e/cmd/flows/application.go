package main

import (
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"time"
)

const (
	requestInterval = 2 * time.Second
	// requestTimeout is so long that only a denial exceeds it.
	requestTimeout = 40 * time.Second
)

// runApplication plays all roles at once, and returns when they have ended:
//
//	serve=ADDRESS  echo TCP data
//	call=ADDRESS   keep resolving the address and connecting to it
//	pool=ADDRESS   keep sending on one connection, and replace it only if it fails
//	task=ADDRESS   connect once
//	burst=ADDRESS  open 5,000 connections, and then send datagrams to 30,000 ports of the host
//
// call and pool print "ok ARG" or "FAILED ARG" for each request.
func runApplication(args []string) error {
	roles := map[string]func(address string) error{"serve": serve, "call": call, "pool": pool, "task": connect, "burst": burst}
	errs := make([]error, len(args))
	var wg sync.WaitGroup
	for i, arg := range args {
		role, address, _ := strings.Cut(arg, "=")
		if roles[role] == nil {
			return fmt.Errorf("unknown role in %q", arg)
		}
		wg.Go(func() { errs[i] = roles[role](address) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

func repeatRequest(name string, request func() error) error {
	for ; ; time.Sleep(requestInterval) {
		if err := request(); err != nil {
			fmt.Println("FAILED", name, err)
		} else {
			fmt.Println("ok", name)
		}
	}
}

// resolveAndDial repeats a failed lookup, as applications do, but then keeps to the first answer.
func resolveAndDial(address string) (net.Conn, error) {
	resolved, err := net.ResolveTCPAddr("tcp4", address)
	for end := time.Now().Add(requestTimeout); err != nil && time.Now().Before(end); {
		time.Sleep(time.Second)
		resolved, err = net.ResolveTCPAddr("tcp4", address)
	}
	if err != nil {
		return nil, err
	}
	return net.DialTimeout("tcp", resolved.String(), requestTimeout)
}

func connect(address string) error {
	c, err := resolveAndDial(address)
	if err != nil {
		return err
	}
	return c.Close()
}

func call(address string) error {
	return repeatRequest("call="+address, func() error { return connect(address) })
}

func pool(address string) error {
	var c net.Conn
	return repeatRequest("pool="+address, func() (err error) {
		if c == nil {
			if c, err = resolveAndDial(address); err != nil {
				return err
			}
		}
		if err = c.SetDeadline(time.Now().Add(requestTimeout)); err == nil {
			_, err = c.Write([]byte{0})
		}
		if err == nil {
			_, err = io.ReadFull(c, make([]byte, 1))
		}
		if err != nil {
			_ = c.Close()
			c = nil
		}
		return err
	})
}

func burst(address string) error {
	server, err := net.ResolveTCPAddr("tcp4", address)
	if err != nil {
		return err
	}
	for range 5000 {
		if err := connect(server.String()); err != nil {
			return err
		}
	}
	c, err := net.ListenUDP("udp4", nil)
	if err != nil {
		return err
	}
	for port := range 30000 {
		if _, err := c.WriteToUDP([]byte{0}, &net.UDPAddr{IP: server.IP, Port: 1000 + port}); err != nil {
			fmt.Println(err) // the pod may have reached its limit of connections
		}
		if port%100 == 0 {
			time.Sleep(10 * time.Millisecond)
		}
	}
	return c.Close()
}
