package client

// This file starts a network for one test, as docs/local-network.md describes.

import (
	"crypto/ed25519"
	"encoding/hex"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

type testAccount struct {
	Name       string `json:"name"`
	Address    string `json:"address"`
	PublicKey  string `json:"public_key"`
	PrivateKey string `json:"private_key"`
	Asset      string `json:"asset"`
}

func (account testAccount) sign(message string) string {
	key := ed25519.NewKeyFromSeed(must(hex.DecodeString(account.PrivateKey)))
	return hex.EncodeToString(ed25519.Sign(key, must(hex.DecodeString(message))))
}

type readyFile struct {
	Accounts []testAccount `json:"accounts"`
	Nodes    []struct {
		HTTP string `json:"http"`
	} `json:"nodes"`
}

// startNetwork runs the program MBI with DEV_ARGUMENTS, and stops it at the end of the test.
func startNetwork(t *testing.T) readyFile {
	arguments := strings.Replace(os.Getenv("DEV_ARGUMENTS"), "$$", strconv.Itoa(os.Getpid()), 1)
	command := exec.Command(os.Getenv("MBI"), strings.Fields(arguments)...)
	command.Dir = t.TempDir()
	command.Stderr = t.Output()
	check(command.Start())
	exited := make(chan struct{})
	go func() {
		command.Wait()
		close(exited)
	}()
	t.Cleanup(func() {
		command.Process.Signal(syscall.SIGTERM)
		<-exited
		if !command.ProcessState.Success() {
			t.Errorf("mbi dev ended with %v", command.ProcessState)
		}
	})
	for {
		if content, err := os.ReadFile(filepath.Join(command.Dir, "ready.json")); err == nil {
			var ready readyFile
			check(json.Unmarshal(content, &ready))
			return ready
		}
		select {
		case <-exited:
			t.Fatal("the network did not start")
		case <-time.After(20 * time.Millisecond):
		}
	}
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
