package main

import (
	"net"
	"strings"
	"syscall"
	"time"
)

const (
	relayChunkBytes = 64 << 10
	relayChunksMax  = 1024
)

// relay forwards connections from the first endpoint to the second until it is killed. It delays each direction.
func relay(delay time.Duration) report {
	from, to, _ := strings.Cut(*endpoints, ",")
	listener, err := net.Listen("tcp", from)
	check(err)
	for {
		front, err := listener.Accept()
		check(err)
		back, err := net.Dial("tcp", to)
		if err != nil {
			front.Close()
			continue
		}
		go copyLate(back, front, delay)
		go copyLate(front, back, delay)
	}
}

// copyLate reads on while earlier chunks wait, so that their delays do not add up.
func copyLate(target, source net.Conn, delay time.Duration) {
	type chunk struct {
		due  time.Time
		data []byte
	}
	chunks := make(chan chunk, relayChunksMax)
	defer close(chunks)
	go func() {
		defer target.Close()
		for next := range chunks {
			// time.Sleep would round up to a millisecond.
			for time.Now().Before(next.due) {
				rest := syscall.NsecToTimeval(max(0, time.Until(next.due).Nanoseconds()))
				syscall.Select(0, nil, nil, nil, &rest)
			}
			if _, err := target.Write(next.data); err != nil {
				source.Close()
			}
		}
	}()
	buffer := make([]byte, relayChunkBytes)
	for {
		size, err := source.Read(buffer)
		if err != nil {
			return
		}
		chunks <- chunk{time.Now().Add(delay), append([]byte(nil), buffer[:size]...)}
	}
}
