// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Applies the [clients] and [http] settings to the ports of all client protocols. Thread-safe.

#include <memory>
#include <vector>

#include "base/error.hpp"
#include "base/metrics.hpp"
#include "protocols/http/browser_policy.hpp"
#include "protocols/http/http_codec.hpp"
#include "runtime/authentication/client_access.hpp"
#include "runtime/authentication/token_verifier.hpp"
#include "runtime/core/leadership.hpp"
#include "server/config/config.hpp"

namespace lockstep {

/// Fails if a client port on a non-loopback address lacks authentication or TLS, unless a setting allows that.
[[nodiscard]] Result<void> validate_client_ports(const NodeConfig& config);

/// Returns config.client_access if it is set. Otherwise loads the certificate, credentials and keys.
[[nodiscard]] Result<std::shared_ptr<ClientAccess>> open_client_access(const NodeConfig& config,
                                                                       const Download& download = {});

/// Returns null if the valid `config` has no rate limit.
[[nodiscard]] std::shared_ptr<RateTable> make_rate_table(const NodeConfig& config);

/// Returns the origins and host names that the HTTP port accepts: the configured ones and the node's own names.
/// `peer_address` is the node's entry in [cluster] members, or empty.
[[nodiscard]] http::BrowserPolicy browser_policy(const NodeConfig& config, std::string_view peer_address);

/// Returns the addresses at which clients reach this member's native, HTTP and admin ports. If a port listens on a
/// wildcard address, the host of `peer_address` is used instead.
[[nodiscard]] MemberAddresses client_addresses(const NodeConfig& config, std::string_view peer_address,
                                               const io::Endpoint& native, const io::Endpoint& web,
                                               const io::Endpoint& admin);

/// Returns true if this member may forward its clients to the leader. See MemberAddresses::forwards_to().
[[nodiscard]] inline bool may_forward(const NodeConfig& config) {
  return config.cluster_node != 0 && (config.forward || !config.advertise_http.empty());
}

/// Returns the codec of a ClientPort that the valid `config` enables, or null for the native protocol.
[[nodiscard]] Result<std::unique_ptr<Codec>> make_codec(std::size_t port, const NodeConfig& config,
                                                        const CodecContext& context,
                                                        const http::HttpCodec::Options& web);

/// `tokens` is null unless the node has a JWKS file.
[[nodiscard]] std::vector<Sample> client_access_samples(const ClientAccess& access, const TokenVerifier* tokens);

}  // namespace lockstep
