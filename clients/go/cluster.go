package drachma

import (
	"context"
	"strconv"
	"time"
)

// Whoami returns the token's user and rights, and the cluster's id.
func (c *Client) Whoami(ctx context.Context) (*Whoami, error) {
	return fetch[Whoami](ctx, c, request{method: "GET", path: path("/whoami")})
}

// Cluster returns, for operators, the state of nodes, groups and shards, and the traffic of a recent period of at most
// ten minutes.
func (c *Client) Cluster(ctx context.Context, activity time.Duration) (*ClusterReport, error) {
	query := with(nil, "activity", strconv.Itoa(int(activity/time.Second)))
	return fetch[ClusterReport](ctx, c, request{method: "GET", path: path("/cluster"), query: query})
}

// Health succeeds if an endpoint responds. That says nothing about the groups.
func (c *Client) Health(ctx context.Context) error {
	_, err := fetch[Health](ctx, c, request{method: "GET", path: path("/health")})
	return err
}
