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
	"net/url"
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
	if _, err := url.Parse(api); err != nil { // The error would quote a password.
		log.Fatal("nothing was sent, because URL is malformed; percent-encode any password in it")
	}
	key := loadKey(os.Args[2])
	transfer := object{"type": "transfer", "to": os.Args[3], "asset": "issuer/MYR", "amount": os.Args[4]}
	idempotencyKey := os.Args[5]

	var prepared struct{ Message, Prefix string }
	call(api+"/transactions/prepare", object{
		"public_key":      hex.EncodeToString(key.Public().(ed25519.PublicKey)),
		"operations":      []object{transfer},
		"idempotency_key": idempotencyKey,
	}, &prepared)
	signature := ed25519.Sign(key, must(hex.DecodeString(prepared.Message)))

	var outcome struct {
		ID, Status string
		OriginalID string `json:"original_id"`
	}
	signed := object{"tx": prepared.Prefix + hex.EncodeToString(signature)}
	response := call(api+"/transactions?wait=finalized&timeout=30", signed, &outcome)

	// HTTP status 200 does not mean that the payment succeeded.
	switch outcome.Status {
	case "finalized":
		fmt.Println("paid in", outcome.ID)
	case "duplicate":
		fmt.Println("paid earlier in", outcome.OriginalID)
	default:
		fail(string(response))
	}
}

// call posts a JSON body, decodes the response into result, and returns the response's text.
func call(endpoint string, body object, result any) []byte {
	client := http.Client{Timeout: time.Minute}
	response, err := client.Post(endpoint, "application/json", bytes.NewReader(must(json.Marshal(body))))
	if err != nil {
		fail(err.Error())
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode >= 300 || json.Unmarshal(text, result) != nil {
		fail(fmt.Sprintf("%s: %s: %s", response.Request.URL.Redacted(), response.Status, text))
	}
	return text
}

// fail ends the program. A pending, failed or rejected attempt does not show that nothing is paid.
func fail(reason string) {
	log.Println(reason)
	log.Println("Not confirmed. An attempt with this idempotency key may have paid, or may still pay.")
	log.Fatal("Inspect the original_id if there is one. Otherwise repeat with the same key.")
}

// loadKey reads an unencrypted key file, such as one that `mbi keys export --out` has written.
func loadKey(path string) ed25519.PrivateKey {
	block, _ := pem.Decode(must(os.ReadFile(path)))
	if block == nil || block.Type != "PRIVATE KEY" {
		log.Fatalf("%s is not an unencrypted PEM key", path)
	}
	key, isEd25519 := must(x509.ParsePKCS8PrivateKey(block.Bytes)).(ed25519.PrivateKey)
	if !isEd25519 {
		log.Fatalf("%s is not an Ed25519 key", path)
	}
	return key
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
