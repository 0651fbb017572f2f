package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"
)

const runMax = 5 * time.Minute

// A site is the directory and the processes of one measurement.
type site struct {
	ctx     context.Context
	dir     string
	log     *os.File
	env     []string
	servers []*exec.Cmd
}

func onNewSite(ctx context.Context, measure func(*site) (result, error)) (result, error) {
	here, err := os.Getwd()
	if err != nil {
		return result{}, err
	}
	dir, err := os.MkdirTemp(here, "queue-compare-")
	if err != nil {
		return result{}, err
	}
	defer syscall.Sync() // The next system does not pay for these files.
	defer os.RemoveAll(dir)
	log, err := os.Create(filepath.Join(dir, "output"))
	if err != nil {
		return result{}, err
	}
	defer log.Close()
	ctx, end := context.WithTimeout(ctx, runMax)
	s := &site{ctx: ctx, dir: dir, log: log}
	measured, err := measure(s)
	end()
	for _, server := range s.servers {
		_ = server.Wait() // It was killed.
	}
	if err != nil {
		output, _ := os.ReadFile(log.Name())
		return result{}, fmt.Errorf("%w\n%s", err, output)
	}
	return measured, nil
}

// command makes a process that ends with the measurement, and its children too.
func (s *site) command(program string, arguments ...string) *exec.Cmd {
	command := exec.CommandContext(s.ctx, program, arguments...)
	command.Dir, command.Stderr, command.Env = s.dir, s.log, append(os.Environ(), s.env...)
	command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	command.Cancel = func() error { return syscall.Kill(-command.Process.Pid, syscall.SIGKILL) }
	return command
}

// serve starts a server, and waits until it listens on the port.
func (s *site) serve(port, program string, arguments ...string) error {
	server := s.command(program, arguments...)
	server.Stdout = s.log
	if err := server.Start(); err != nil {
		return err
	}
	s.servers = append(s.servers, server)
	for s.ctx.Err() == nil {
		if connection, err := net.Dial("tcp", "127.0.0.1:"+port); err == nil {
			return connection.Close()
		}
		time.Sleep(50 * time.Millisecond)
	}
	return fmt.Errorf("%s does not listen: %w", program, s.ctx.Err())
}

func (s *site) write(name, text string) error {
	return os.WriteFile(filepath.Join(s.dir, name), []byte(text), 0o600)
}

func freePort() string {
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		panic(err)
	}
	defer listener.Close()
	return fmt.Sprint(listener.Addr().(*net.TCPAddr).Port)
}
