// SPDX-License-Identifier: Apache-2.0
#include "server/config/client_ports.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <set>
#include <sstream>

#include "base/text.hpp"
#include "lockstep/resp.hpp"
#include "runtime/io/sockets.hpp"
#include "runtime/perimeter/authenticator.hpp"

namespace lockstep {
namespace {

Result<void> validate_token_settings(const NodeConfig& config) {
  if (config.jwks.empty()) {
    if (config.token_issuer.empty() && config.token_audience.empty() && config.token_principal_claim.empty()) return {};
    return fail(ErrorCode::usage,
                "[clients] the settings for signed tokens need jwks (--jwks); set it, or remove them");
  }
  LOCKSTEP_TRY(require_signed_tokens());
  if (config.token_issuer.empty() || config.token_audience.empty())
    return fail(ErrorCode::usage,
                "[clients] jwks (--jwks) needs token_issuer (--token-issuer) and token_audience (--token-audience), so "
                "that the node rejects tokens for other services");
  return {};
}

}  // namespace

static Result<std::set<Principal>> exempt_principals(const NodeConfig& config) {
  std::string list = config.rate_limit_exempt;
  std::ranges::replace(list, ',', ' ');
  std::istringstream words(list);
  std::set<Principal> principals;
  for (std::string word; words >> word;) {
    const std::optional<Principal> principal = parse_decimal<Principal>(word);
    if (!principal)
      return fail(
          ErrorCode::usage,
          fmt::format("[clients] rate_limit_exempt: '{}' is not a principal; list numbers, as in \"7 9\"", word));
    principals.insert(*principal);
  }
  return principals;
}

std::shared_ptr<RateTable> make_rate_table(const NodeConfig& config) {
  if (config.rate_limit == 0) return nullptr;
  return std::make_shared<RateTable>(config.rate_limit, exempt_principals(config).value());
}

Result<void> validate_client_ports(const NodeConfig& config) {
  LOCKSTEP_TRY(exempt_principals(config));
  LOCKSTEP_TRY(validate_token_settings(config));
  const bool has_credentials = !config.client_credentials.empty() || !config.jwks.empty();
  if (config.tls_certificate.empty() != config.tls_certificate_key.empty())
    return fail(ErrorCode::usage,
                "[clients] TLS needs certificate (--tls-cert) and certificate_key (--tls-key): set both, or neither");
  LOCKSTEP_TRY(http::BrowserPolicy{config.http_origins, config.http_hosts}.validate());
  if (!config.advertise_http.empty() && !http::is_origin(config.advertise_http))
    return fail(ErrorCode::usage, "[http] advertise must be a URL without a path, such as https://db1.example:8080");
  for (const ClientPort& port : client_ports) {
    const std::string& address = config.*port.address;
    if (address.empty()) continue;
    const auto at = LOCKSTEP_TRY(parse_endpoint(address));
    if (is_loopback(at)) continue;
    if (!has_credentials && !config.allow_anonymous)
      return fail(
          ErrorCode::usage,
          fmt::format(
              "client address {} is not on loopback, so it needs authentication; pass --credentials or --jwks with "
              "--tls-cert and --tls-key, or pass --allow-anonymous to admit anyone who can connect",
              address));
    if (has_credentials && config.tls_certificate.empty() && !config.allow_plaintext_tokens)
      return fail(ErrorCode::usage,
                  fmt::format("client address {} is not on loopback, so tokens need TLS; pass --tls-cert and "
                              "--tls-key, or pass --allow-plaintext-tokens if the network is already encrypted",
                              address));
  }
  return {};
}

Result<std::shared_ptr<ClientAccess>> open_client_access(const NodeConfig& config) {
  if (config.client_access != nullptr) return config.client_access;
  return ClientAccess::open(
      {.tls = {.certificate = config.tls_certificate,
               .key = config.tls_certificate_key,
               .authority = config.cluster_authority,
               .serves_clients = true},
       .credentials = config.client_credentials,
       .allows_anonymous = config.allow_anonymous,
       .jwks = config.jwks,
       .token_rules = {config.token_issuer, config.token_audience, config.token_principal_claim}});
}

http::BrowserPolicy browser_policy(const NodeConfig& config, std::string_view peer_address) {
  return {config.http_origins, fmt::format("{} {} {} {}", config.http_hosts, http::host_of(config.http),
                                           http::host_of(config.advertise_http), http::host_of(peer_address))};
}

MemberAddresses client_addresses(const NodeConfig& config, std::string_view peer_address, const io::Endpoint& native,
                                 const io::Endpoint& web) {
  const auto reachable = [&](const std::string& configured, std::uint16_t port) {
    const io::Endpoint at{parse_endpoint(configured).value().host, port};
    return parse_member_address(at.text()) ? at.text() : fmt::format("{}:{}", http::host_of(peer_address), port);
  };
  MemberAddresses addresses{config.cluster_node, reachable(config.listen, native.port)};
  if (config.http.empty()) return addresses;
  const char* const scheme = config.tls_certificate.empty() ? "http://" : "https://";
  addresses.http = config.advertise_http.empty() ? scheme + reachable(config.http, web.port) : config.advertise_http;
  return addresses;
}

std::vector<Sample> client_access_samples(const ClientAccess& access, const TokenVerifier* tokens) {
  std::vector<Sample> all;
  const auto add = [&](const char* name, const char* help, auto value) {
    all.push_back({Sample::Kind::gauge, name, help, static_cast<double>(value), {}});
  };
  if (access.tls())
    add("lockstep_client_port_certificate_expiry_timestamp_seconds",
        "Expiry of the client ports' certificate, as Unix time.", access.tls()->expiry_s());
  if (const auto table = access.table()) {
    add("lockstep_credentials", "Tokens and client certificates that the node accepts.", table->principals.size());
    add("lockstep_credentials_stale", "1 if the last reload of the credentials file or the JWKS file failed.",
        access.is_stale());
  }
  if (tokens == nullptr) return all;
  add("lockstep_token_keys", "Public keys with which the node verifies signed tokens.", access.table()->keys->size());
  for (std::size_t i = std::to_underlying(Authentication::accepted); i != authentication_count; ++i)
    all.push_back({Sample::Kind::counter,
                   "lockstep_token_verifications_total",
                   "Signed tokens verified, by outcome.",
                   static_cast<double>(tokens->outcomes(static_cast<Authentication>(i))),
                   {{"outcome", std::string(authentication_reports[i].label)}}});
  return all;
}

Result<std::unique_ptr<Codec>> make_codec(std::size_t port, const NodeConfig& config, const CodecContext& context,
                                          const http::HttpCodec::Options& web) {
  if (port == ClientPort::native) return nullptr;
  if (port == ClientPort::http) return std::make_unique<http::HttpCodec>(context, web);
  std::optional<io::Endpoint> advertised;
  if (!config.advertise_resp.empty()) advertised = LOCKSTEP_TRY(parse_endpoint(config.advertise_resp));
  return config.redis_commands->make_codec(*config.redis_commands, context, advertised ? &*advertised : nullptr);
}

}  // namespace lockstep
