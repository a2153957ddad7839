// An example program that uses a client generated from /openapi.json (api.go). It submits a signed
// payment and reads it back. Usage: go run . URL SIGNED_HEX
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	ctx := context.Background()
	client := must(NewClientWithResponses(os.Args[1]))
	wait := SubmitTransactionParamsWait("finalized")
	signed := SignedTransaction{Tx: os.Args[2]}
	paid := must(client.SubmitTransactionWithResponse(ctx, &SubmitTransactionParams{Wait: &wait}, signed)).JSON200
	found := must(client.TransactionWithResponse(ctx, *paid.Id, nil)).JSON200
	statement := must(client.AccountTransactionsWithResponse(ctx, *found.Sender, nil)).JSON200
	block := must(client.BlockWithResponse(ctx, fmt.Sprint(*found.Height), nil)).JSON200
	genesis := must(client.GenesisWithResponse(ctx, nil)).JSON200
	fmt.Println(string(must(json.Marshal(map[string]any{
		"amount":       must((*found.Operations)[0].ValueByDiscriminator()).(Transfer).Amount,
		"last":         statement.Items[0].Id,
		"transactions": block.TransactionCount,
		"network":      (*genesis)["network"],
	}))))
}
