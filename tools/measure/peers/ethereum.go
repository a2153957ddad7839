package main

import (
	"crypto/ecdsa"
	"encoding/json"
	"fmt"
	"math/big"
	"os"
	"strings"

	"github.com/ethereum/go-ethereum/common"
	"github.com/ethereum/go-ethereum/core/types"
	"github.com/ethereum/go-ethereum/crypto"
)

const (
	chainID     = 31337
	transferGas = 21_000
	blockGas    = 50_000 * transferGas // high enough never to limit a block
)

// ethereum holds the accounts and RPC calls that geth and anvil share.
type ethereum struct {
	keys     []*ecdsa.PrivateKey
	accounts []common.Address
}

func newEthereum() (e ethereum) {
	for range senders {
		key := must(crypto.GenerateKey())
		e.keys = append(e.keys, key)
		e.accounts = append(e.accounts, crypto.PubkeyToAddress(key.PublicKey))
	}
	return e
}

func (e ethereum) transfer(from, to, nonce int) (string, object) {
	plain := types.NewTransaction(
		uint64(nonce), e.accounts[to], big.NewInt(1), transferGas, big.NewInt(2e9), nil)
	tx := must(types.SignTx(plain, types.NewEIP155Signer(big.NewInt(chainID)), e.keys[from]))
	raw := fmt.Sprintf("%#x", must(tx.MarshalBinary()))
	return tx.Hash().Hex(), request("eth_sendRawTransaction", raw)
}

func (ethereum) block(node, height int) (block, bool) {
	var got struct {
		Hash, ParentHash string
		Transactions     []string
	}
	ok := call(node, &got, "eth_getBlockByNumber", fmt.Sprintf("%#x", height), false)
	return block{hash: got.Hash, parent: got.ParentHash, transfers: got.Transactions}, ok
}

func (e ethereum) writeGenesis() {
	// One second is Clique's shortest period. Forks stop before London, so fees cannot rise.
	rules := object{"chainId": chainID, "clique": object{"period": 1, "epoch": 30_000}}
	forks := "homestead eip150 eip155 eip158 byzantium constantinople petersburg istanbul berlin"
	for _, fork := range strings.Fields(forks) {
		rules[fork+"Block"] = 0
	}
	funds := object{}
	for _, account := range e.accounts {
		funds[account.Hex()] = object{"balance": "0xffffffffffffffffffff"}
	}
	var signers []byte
	for _, account := range e.accounts[:*validators] {
		signers = append(signers, account[:]...)
	}
	var vanity [32]byte
	var seal [65]byte
	genesis := object{
		"config":     rules,
		"alloc":      funds,
		"difficulty": "0x1",
		"gasLimit":   fmt.Sprintf("%#x", blockGas),
		"extraData":  fmt.Sprintf("0x%x%x%x", vanity, signers, seal),
	}
	check(os.WriteFile("genesis.json", must(json.Marshal(genesis)), 0o600))
}

type geth struct{ ethereum }

// The transaction pool is large enough for all transfers in flight and keeps no journal on disk.
// Prefetching executes blocks twice, which helps only with idle cores and a slow disk.
const gethFlags = `--networkid %d --syncmode full --nodiscover --nat none --ipcdisable
	--port %d --authrpc.port 0 --http --http.port %d --http.api eth,admin,miner
	--miner.gaslimit %d --miner.etherbase %s
	--unlock %[5]s --password /dev/null --allow-insecure-unlock
	--txpool.globalslots 100000 --txpool.globalqueue 100000
	--txpool.accountslots 1000 --txpool.accountqueue 1000 --txpool.nolocals --cache.noprefetch`

func (g geth) start() (pids []int) {
	g.writeGenesis()
	for node := range *validators {
		program := fmt.Sprint("./geth --verbosity 0 --datadir node", node)
		check(crypto.SaveECDSA("key", g.keys[node]))
		check(spawn("%s account import --lightkdf --password /dev/null key", program).Wait())
		check(spawn("%s init genesis.json", program).Wait())
		flags := fmt.Sprintf(gethFlags,
			chainID, p2pPort(node), rpcPort(node), blockGas, g.accounts[node])
		pids = append(pids, spawn("%s %s", program, flags).Process.Pid)

		var info struct{ Enode string }
		await("geth to start", func() bool { return call(node, &info, "admin_nodeInfo") })
		for earlier := range node {
			call(earlier, new(bool), "admin_addPeer", info.Enode)
		}
		var peers []any
		await("all connections", func() bool {
			return call(node, &peers, "admin_peers") && len(peers) == node
		})
	}
	// Start sealing only after all nodes are connected, or each signer would start its own chain.
	for node := range *validators {
		call(node, new(any), "miner_start")
	}
	return pids
}

type anvil struct{ ethereum }

// Without --prune-history, anvil copies its state at every block and writes it to the disk.
const anvilFlags = `--quiet --init genesis.json --hardfork berlin --port %d --gas-limit %d
	--block-time 0.1 --order fifo --prune-history --cache-path cache`

func (a anvil) start() []int {
	a.writeGenesis()
	return []int{spawn("./anvil "+anvilFlags, rpcPort(0), blockGas).Process.Pid}
}
