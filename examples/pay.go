// Pay at most once, with only the standard library. It is safe to run this again.
//
// Usage: go run pay.go URL KEY_FILE TO MINOR_UNITS IDEMPOTENCY_KEY
//
// This signs bytes that the node built. Use it only with your own node, over loopback or TLS.
package main

import (
	"bytes"
	"crypto/ed25519"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"strings"
	"time"
)

type object = map[string]any

func main() {
	log.SetFlags(0)
	if len(os.Args) != 6 {
		log.Fatal("usage: go run pay.go URL KEY_FILE TO MINOR_UNITS IDEMPOTENCY_KEY")
	}
	api := strings.TrimSuffix(os.Args[1], "/") + "/v1"
	key := loadKey(os.Args[2])
	transfer := object{"type": "transfer", "to": os.Args[3], "asset": "issuer/MYR", "amount": os.Args[4]}
	idempotencyKey := os.Args[5]

	var prepared struct {
		Sender, Message, Prefix string
		RequestHash             string `json:"request_hash"`
	}
	call(api+"/transactions/prepare", object{
		"public_key":      hex.EncodeToString(key.Public().(ed25519.PublicKey)),
		"operations":      []object{transfer},
		"idempotency_key": idempotencyKey,
	}, &prepared)
	signature := ed25519.Sign(key, must(hex.DecodeString(prepared.Message)))

	var outcome struct {
		ID, Status, Code string
		Height           int64
	}
	signed := object{"tx": prepared.Prefix + hex.EncodeToString(signature)}
	call(api+"/transactions?wait=finalized&timeout=30", signed, &outcome)

	// HTTP status 200 does not mean that the payment succeeded.
	switch {
	case outcome.Status == "finalized":
		fmt.Println("paid in", outcome.ID)
	case outcome.Code == "anchor_exists":
		var anchor struct{ Document, Transaction string }
		query := fmt.Sprintf("?reference=%s&min_height=%d", idempotencyKey, outcome.Height)
		call(api+"/anchors/"+prepared.Sender+query, nil, &anchor)
		if anchor.Document != prepared.RequestHash {
			log.Fatal("the key was used for a different request")
		}
		fmt.Println("paid earlier in", anchor.Transaction)
	default:
		log.Fatalf("transaction %s: %s %s", outcome.ID, outcome.Status, outcome.Code)
	}
}

// call posts a JSON body, or sends a GET request if the body is nil, and decodes the response.
func call(url string, body object, result any) {
	client := http.Client{Timeout: time.Minute}
	var response *http.Response
	if body == nil {
		response = must(client.Get(url))
	} else {
		response = must(client.Post(url, "application/json", bytes.NewReader(must(json.Marshal(body)))))
	}
	defer response.Body.Close()
	text := must(io.ReadAll(response.Body))
	if response.StatusCode >= 300 || json.Unmarshal(text, result) != nil {
		log.Fatalf("%s: %s", response.Status, text)
	}
}

// loadKey reads an unencrypted key file, such as one that `mbi keys export --out` has written.
func loadKey(path string) ed25519.PrivateKey {
	block, _ := pem.Decode(must(os.ReadFile(path)))
	if block == nil || block.Type != "PRIVATE KEY" {
		log.Fatalf("%s is not an unencrypted PEM key", path)
	}
	return must(x509.ParsePKCS8PrivateKey(block.Bytes)).(ed25519.PrivateKey)
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
