// Package client tests an unmodified client that generated.test.js generates from /openapi.json.
package client

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func equal[T comparable](t *testing.T, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("got %v, want %v", got, want)
	}
}

func TestGeneratedClient(t *testing.T) {
	network := startNetwork(t)
	alice, bob := network.Accounts[0], network.Accounts[1]
	client := must(NewClientWithResponses(network.Nodes[0].HTTP))
	ctx := t.Context()

	sign := func(idempotencyKey, amount string) string {
		var payment Operation
		check(payment.FromTransfer(Transfer{To: bob.Address, Asset: alice.Asset, Amount: amount}))
		prepared := must(client.PrepareTransactionWithResponse(ctx, nil, PrepareRequest{
			PublicKey:      alice.PublicKey,
			IdempotencyKey: &idempotencyKey,
			Memo:           new("Rent"),
			Operations:     []Operation{payment},
		})).JSON200
		return prepared.Prefix + alice.sign(prepared.Message)
	}
	pay := func(idempotencyKey, amount string) *SubmitTransactionResponse {
		wait := &SubmitTransactionParams{Wait: new(SubmitTransactionParamsWait("finalized")), Timeout: new(30.0)}
		signed := SignedTransaction{Tx: sign(idempotencyKey, amount)}
		return must(client.SubmitTransactionWithResponse(ctx, wait, signed))
	}

	paid := pay("invoice-1", "4200").JSON200
	equal(t, paid.Status, "finalized")

	t.Run("a repeat is a duplicate", func(t *testing.T) {
		repeated := pay("invoice-1", "4200").JSON200
		equal(t, repeated.Status, "duplicate")
		equal(t, *repeated.OriginalId, *paid.Id)
	})

	t.Run("a conflict names the original", func(t *testing.T) {
		conflict := pay("invoice-1", "4300").ApplicationproblemJSONDefault
		equal(t, conflict.Code, "idempotency_conflict")
		equal(t, *conflict.OriginalId, *paid.Id)
	})

	t.Run("the payment can be read", func(t *testing.T) {
		found := must(client.TransactionWithResponse(ctx, *paid.Id, nil)).JSON200
		equal(t, must((*found.Operations)[0].ValueByDiscriminator()).(Transfer).Amount, "4200")
		history := must(client.AccountTransactionsWithResponse(ctx, alice.Address, nil)).JSON200
		equal(t, *history.Items[0].Id, *paid.Id)
		block := must(client.BlockWithResponse(ctx, fmt.Sprint(*paid.Height), nil)).JSON200
		equal(t, block.TransactionCount, 1)
	})

	t.Run("the event has its transaction and memo", func(t *testing.T) {
		query := &EventsParams{Topics: new("event:transferred"), AfterHeight: new(*paid.Height - 1)}
		stream := must(client.Events(ctx, query))
		defer stream.Body.Close()
		lines := bufio.NewScanner(stream.Body)
		for lines.Scan() && lines.Text() != "event: transferred" {
		}
		lines.Scan()
		var message EventData
		check(json.Unmarshal([]byte(strings.TrimPrefix(lines.Text(), "data: ")), &message))
		transferred := must(message.ValueByDiscriminator()).(TransferredData)
		equal(t, transferred.Transaction, *paid.Id)
		equal(t, *transferred.Memo, "Rent")
	})

	t.Run("a batch has an outcome for each item", func(t *testing.T) {
		wait := &SubmitBatchParams{Wait: new(SubmitBatchParamsWait("finalized")), Timeout: new(30.0)}
		batch := []string{sign("invoice-2", "100"), sign("invoice-1", "4200")}
		outcomes := must(client.SubmitBatchWithResponse(ctx, wait, batch)).JSON200.Items
		equal(t, outcomes[0].Status, "finalized")
		equal(t, outcomes[1].Status, "duplicate")
	})

	t.Run("the proof is valid", func(t *testing.T) {
		proof := must(client.TransactionProofWithResponse(ctx, *paid.Id, nil)).Body
		genesis := must(client.GenesisWithResponse(ctx, nil)).Body
		audit := exec.Command(os.Getenv("MBI"), "audit", "check", "proof", "--genesis", "genesis.json")
		audit.Dir = t.TempDir()
		audit.Stderr = t.Output()
		check(os.WriteFile(filepath.Join(audit.Dir, "proof"), proof, 0o600))
		check(os.WriteFile(filepath.Join(audit.Dir, "genesis.json"), genesis, 0o600))
		equal(t, strings.Contains(string(must(audit.Output())), *paid.Id), true)
	})

	t.Run("the clock moves", func(t *testing.T) {
		tomorrow := must(client.StatusWithResponse(ctx, nil)).JSON200.NowMs + 86_400_000
		moved := must(client.MoveClockWithResponse(ctx, ClockRequest{NowMs: tomorrow})).JSON200
		equal(t, moved.TimeMs >= tomorrow, true)
		equal(t, pay("invoice-3", "100").JSON200.Status, "finalized")
	})
}
