// SPDX-License-Identifier: Apache-2.0
#include "server/config/client_ports.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <set>
#include <sstream>

#include "base/log.hpp"
#include "base/text.hpp"
#include "runtime/io/sockets.hpp"

namespace lockstep {
namespace {

/// Returns what is wrong with an issuer's settings, or "".
std::string_view defect_of_issuer(const TrustedIssuer& issuer) {
  if (issuer.jwks.empty()) return "the settings for signed tokens need jwks (--jwks); set it, or remove them";
  if (issuer.rules.issuer.empty() || issuer.rules.audience.find_first_not_of(" ,") == std::string::npos)
    return "jwks (--jwks) needs token_issuer (--token-issuer) and token_audience (--token-audience), so that the node "
           "rejects tokens for other services";
  if (issuer.jwks.contains("://") && !parse_https_url(issuer.jwks))
    return "jwks (--jwks) must be a file, or one URL of the form https://HOST[:PORT]/PATH";
  if (issuer.rules.issuer.contains(",https://") || issuer.rules.issuer.contains(" https://"))
    return "token_issuer (--token-issuer) must be one issuer; give each other one a [[clients.issuers]] table";
  return "";
}

Result<void> validate_token_settings(const NodeConfig& config) {
  constexpr std::size_t max_issuers = 16;
  std::set<std::string> names;
  for (const TrustedIssuer& issuer : issuers_of(config)) {
    LOCKSTEP_TRY(require_signed_tokens());
    const std::string& name = issuer.rules.issuer;
    if (const std::string_view defect = defect_of_issuer(issuer); !defect.empty())
      return fail(ErrorCode::usage, fmt::format("[clients] {}{}", name.empty() ? "" : "issuer " + name + ": ", defect));
    if (!names.insert(name).second)
      return fail(
          ErrorCode::usage,
          fmt::format("[clients] issuer {} appears twice; list all of its audiences in one token_audience", name));
  }
  if (names.size() > max_issuers)
    return fail(ErrorCode::usage, fmt::format("[clients] has {} issuers; list at most {}", names.size(), max_issuers));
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

constexpr std::string_view anonymous_services_text =
    "an anonymous client counts as a service, so a user who omits the token may send any request; remove "
    "--allow-anonymous, and give your services credentials";

static bool lets_users_pose_as_services(const NodeConfig& config) {
  return config.allow_anonymous && !issuers_of(config).empty();
}

Result<void> validate_client_ports(const NodeConfig& config) {
  LOCKSTEP_TRY(exempt_principals(config));
  LOCKSTEP_TRY(validate_token_settings(config));

  const bool has_credentials = !config.client_credentials.empty() || !issuers_of(config).empty();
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
    if (lets_users_pose_as_services(config))
      return fail(ErrorCode::usage,
                  fmt::format("client address {} is not on loopback, so it cannot have both --jwks and "
                              "--allow-anonymous: {}",
                              address, anonymous_services_text));

    if (has_credentials && config.tls_certificate.empty() && !config.allow_plaintext_tokens)
      return fail(ErrorCode::usage,
                  fmt::format("client address {} is not on loopback, so tokens need TLS; pass --tls-cert and "
                              "--tls-key, or pass --allow-plaintext-tokens if the network is already encrypted",
                              address));
  }
  return {};
}

Result<std::shared_ptr<ClientAccess>> open_client_access(const NodeConfig& config, const Download& download) {
  if (config.client_access != nullptr) return config.client_access;
  if (lets_users_pose_as_services(config)) log(LogLevel::warning, "node", "{}", anonymous_services_text);
  return ClientAccess::open({.tls = {.certificate = config.tls_certificate,
                                     .key = config.tls_certificate_key,
                                     .authority = config.cluster_authority,
                                     .serves_clients = true},
                             .credentials = config.client_credentials,
                             .allows_anonymous = config.allow_anonymous,
                             .issuers = issuers_of(config),
                             .directory = config.data,
                             .download = download});
}

http::BrowserPolicy browser_policy(const NodeConfig& config, std::string_view peer_address) {
  return {config.http_origins, fmt::format("{} {} {} {}", config.http_hosts, http::host_of(config.http),
                                           http::host_of(config.advertise_http), http::host_of(peer_address))};
}

MemberAddresses client_addresses(const NodeConfig& config, std::string_view peer_address, const io::Endpoint& native,
                                 const io::Endpoint& web, const io::Endpoint& admin) {
  const auto reachable = [&](const std::string& configured, std::uint16_t port) {
    const io::Endpoint at{parse_endpoint(configured).value().host, port};
    return parse_member_address(at.text()) ? at.text() : fmt::format("{}:{}", http::host_of(peer_address), port);
  };
  MemberAddresses addresses{config.cluster_node, reachable(config.listen, native.port)};
  if (admin.port != 0) addresses.admin = reachable(config.admin, admin.port);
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
    add("lockstep_credentials_stale",
        "1 if the last reload of the credentials file or a JWKS file failed, or a JWKS URL keeps failing.",
        access.is_stale());
  }

  if (tokens == nullptr) return all;
  const auto table = access.table();
  std::size_t keys = 0;
  for (const auto& set : table->keys) keys += set->size();
  add("lockstep_token_keys", "Public keys with which the node verifies signed tokens.", keys);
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
  return config.make_resp_codec(context, advertised ? &*advertised : nullptr);
}

}  // namespace lockstep
