//go:build etcd
// +build etcd

// The etcd client takes 30 seconds to compile, so it is built only for comparisons with etcd.
package main

import (
	"context"
	"fmt"
	"time"

	"go.etcd.io/etcd/clientv3"
)

func init() { kinds["etcd"] = newEtcdClient }

type etcdClient struct {
	etcd    *clientv3.Client
	timeout time.Duration
}

func newEtcdClient(endpoint string, timeout time.Duration) (client, error) {
	etcd, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, DialTimeout: 5 * time.Second})
	return &etcdClient{etcd, timeout}, err
}

func (c *etcdClient) context() (context.Context, context.CancelFunc) {
	if c.timeout == 0 {
		return context.Background(), func() {}
	}
	return context.WithTimeout(context.Background(), c.timeout)
}

func (c *etcdClient) put(key, value string) error {
	wait, cancel := c.context()
	defer cancel()
	_, err := c.etcd.Put(wait, key, value)
	return err
}

func (c *etcdClient) putMany(keys []string, value string) error {
	wait, cancel := c.context()
	defer cancel()
	puts := make([]clientv3.Op, len(keys))
	for n, key := range keys {
		puts[n] = clientv3.OpPut(key, value)
	}
	answer, err := c.etcd.Txn(wait).Then(puts...).Commit()
	if err == nil && len(answer.Responses) != len(keys) {
		err = fmt.Errorf("%d of %d keys were put", len(answer.Responses), len(keys))
	}
	return err
}

func (c *etcdClient) get(key string) (string, error) {
	wait, cancel := c.context()
	defer cancel()
	answer, err := c.etcd.Get(wait, key)
	if err != nil {
		return "", err
	}
	if len(answer.Kvs) != 1 {
		return "", fmt.Errorf("%d keys", len(answer.Kvs))
	}
	return string(answer.Kvs[0].Value), nil
}
