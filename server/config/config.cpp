// SPDX-License-Identifier: Apache-2.0
#include "server/config/config.hpp"

#include <fmt/format.h>
#include <toml++/toml.h>
#include <unistd.h>

#include <algorithm>
#include <bit>
#include <cctype>
#include <cerrno>
#include <cstdio>
#include <cstdlib>
#include <limits>
#include <map>
#include <memory>
#include <optional>
#include <sstream>

#include "base/error.hpp"
#include "base/host_limits.hpp"
#include "base/log.hpp"
#include "base/text.hpp"
#include "journal/format/format.hpp"
#include "journal/format/record.hpp"
#include "journal/format/skip.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/io/sockets.hpp"
#include "server/config/client_ports.hpp"
#include "server/config/thread_layout.hpp"

namespace lockstep {
namespace {

/// Parser, printer and description of one configuration key.
struct Key {
  const char* section;
  const char* name;
  const char* help;
  /// Copies a TOML value into the configuration. If the value is invalid, returns a description of the valid values.
  std::function<std::optional<std::string>(NodeConfig&, const toml::node&)> read;
  std::function<std::string(const NodeConfig&)> print;
};

template <class Integer>
Key integer(const char* section, const char* name, Integer NodeConfig::* field, std::int64_t lowest,
            std::int64_t highest, const char* help) {
  return {section, name, help,
          [=](NodeConfig& config, const toml::node& node) -> std::optional<std::string> {
            const auto value = node.value_exact<std::int64_t>();
            if (!value || *value < lowest || *value > highest)
              return fmt::format("an integer from {} to {}", lowest, highest);
            config.*field = static_cast<Integer>(*value);
            return std::nullopt;
          },
          [=](const NodeConfig& config) { return std::to_string(config.*field); }};
}

/// Describes a size that can also be "auto".
Key budget(const char* section, const char* name, std::optional<std::uint64_t> NodeConfig::* field, const char* help) {
  return {section, name, help,
          [=](NodeConfig& config, const toml::node& node) -> std::optional<std::string> {
            const std::int64_t value = node.value_exact<std::int64_t>().value_or(-1);
            if (value < 0 && node.value_exact<std::string>() != "auto") return "a number of bytes, or \"auto\"";
            (config.*field).reset();
            if (value >= 0) config.*field = static_cast<std::uint64_t>(value);
            return std::nullopt;
          },
          [=](const NodeConfig& config) { return config.*field ? std::to_string(*(config.*field)) : "\"auto\""; }};
}

std::string toml_string(const std::string& value) {
  std::ostringstream quoted;
  quoted << toml::value<std::string>(value);
  return std::move(quoted).str();
}

Key text(const char* section, const char* name, std::string NodeConfig::* field, const char* help) {
  return {section, name, help,
          [=](NodeConfig& config, const toml::node& node) -> std::optional<std::string> {
            const auto value = node.value_exact<std::string>();
            if (!value) return "a string";
            config.*field = *value;
            return std::nullopt;
          },
          [=](const NodeConfig& config) { return toml_string(config.*field); }};
}

template <class Enum>
Key choice(const char* section, const char* name, Enum NodeConfig::* field,
           const std::vector<std::pair<std::string, Enum>>& values, const char* help) {
  std::string names;
  for (const auto& [value, ignored] : values) names += (names.empty() ? "\"" : ", \"") + value + "\"";
  return {section, name, help,
          [=](NodeConfig& config, const toml::node& node) -> std::optional<std::string> {
            const auto wanted = node.value_exact<std::string>();
            for (const auto& [value, meant] : values)
              if (wanted && *wanted == value) {
                config.*field = meant;
                return std::nullopt;
              }
            return "one of " + names;
          },
          [=](const NodeConfig& config) {
            for (const auto& [value, meant] : values)
              if (config.*field == meant) return fmt::format("\"{}\"", value);
            return std::string("\"\"");
          }};
}

Key flag(const char* section, const char* name, bool NodeConfig::* field, const char* help) {
  return {section, name, help,
          [=](NodeConfig& config, const toml::node& node) -> std::optional<std::string> {
            const auto value = node.value_exact<bool>();
            if (!value) return "true or false";
            config.*field = *value;
            return std::nullopt;
          },
          [=](const NodeConfig& config) { return std::string(config.*field ? "true" : "false"); }};
}

Key limit_key(const LimitField& field) {
  return {"genesis", field.name, field.help,
          [&field](NodeConfig& config, const toml::node& node) -> std::optional<std::string> {
            const auto value = static_cast<std::uint64_t>(node.value_exact<std::int64_t>().value_or(-1));
            // A journal may have less shard memory than a node needs, because `explore` provokes traps with that.
            const std::uint64_t lowest =
                field.name == std::string_view("shard_memory_bytes") ? 1U << 20U : field.lowest;
            if (value != field.get({}) && (value < lowest || value > field.highest))
              return fmt::format("an integer from {} to {}", lowest, field.highest);
            field.set(config.genesis, value);
            config.genesis_keys.insert(field.name);
            return std::nullopt;
          },
          [&field](const NodeConfig& config) { return fmt::format("{}", field.get(config.genesis)); }};
}

std::map<std::string_view, std::string*> issuer_fields(TrustedIssuer& issuer) {
  return {{"jwks", &issuer.jwks},
          {"token_issuer", &issuer.rules.issuer},
          {"token_audience", &issuer.rules.audience},
          {"token_audience_claim", &issuer.rules.audience_claim}};
}

/// Reads an array of tables, or a string with such an array, which is what an environment variable provides.
std::optional<std::string> read_issuers(NodeConfig& config, const toml::node& node) {
  const std::string wanted =
      "an array of tables with the strings jwks, token_issuer, token_audience and optionally token_audience_claim";
  toml::table parsed;
  try {
    if (const auto source = node.value_exact<std::string>()) parsed = toml::parse("issuers = " + *source);
  } catch (const toml::parse_error&) {
    return wanted;
  }
  const toml::array* const tables = node.is_string() ? parsed["issuers"].as_array() : node.as_array();
  if (tables == nullptr) return wanted;
  config.issuers.clear();
  for (const toml::node& table : *tables) {
    if (!table.is_table()) return wanted;
    const auto fields = issuer_fields(config.issuers.emplace_back());
    for (const auto& [name, value] : *table.as_table()) {
      if (name.str() == "token_principal_claim")
        return "without token_principal_claim; only the issuer in [clients] may have it, so that the users of two "
               "issuers cannot share a principal";
      if (!fields.contains(name.str()) || !value.is_string()) return wanted;
      *fields.at(name.str()) = value.as_string()->get();
    }
  }
  return std::nullopt;
}

std::string print_issuers(const NodeConfig& config) {
  const auto print_field = [](const auto& field) {
    return fmt::format("{} = {}", field.first, toml_string(*field.second));
  };
  const auto print_table = [&](TrustedIssuer issuer) {
    return fmt::format("{{{}}}", join(issuer_fields(issuer), ", ", print_field));
  };
  return fmt::format("[{}]", join(config.issuers, ", ", print_table));
}

std::vector<Key> make_config_keys() {
  constexpr std::int64_t any = std::numeric_limits<std::int64_t>::max();
  std::vector<Key> keys = {
      text("node", "data", &NodeConfig::data, "Data directory for the journal, hard state and hash log."),
      text("node", "trusted_build", &NodeConfig::trusted_build,
           "ID of a new build that may serve although the previous build did not shut down cleanly."),
      text("node", "releases", &NodeConfig::releases,
           "Directory with an executable NAME-N for each release N. The node runs the release that matches its data."),
      text("node", "listen", &NodeConfig::listen, "Listen address for the native protocol."),
      text("node", "ipc", &NodeConfig::ipc, "Path of a Unix socket at which clients on this host get shared memory."),
      text("node", "resp", &NodeConfig::resp, "Listen address for the Redis protocol. Empty disables it."),
      text("node", "advertise_resp", &NodeConfig::advertise_resp,
           "HOST:PORT that Redis Sentinel clients are sent to. Empty uses the local address of their connection."),
      text("node", "admin", &NodeConfig::admin, "Address of the admin HTTP server. Port 0 picks a free port."),
      text("node", "monitoring", &NodeConfig::monitoring,
           "Address that serves only /metrics and the health checks. Empty disables it."),
      choice("node", "durability", &NodeConfig::durability,
             {{"fsync", Durability::fsync}, {"write", Durability::write}, {"none", Durability::none}},
             "Reply after the journal is synced (fsync), once it is in the page cache (write), or without waiting "
             "(none)."),
      choice("node", "io", &NodeConfig::io,
             {{"auto", io::Backend::automatic}, {"uring", io::Backend::uring}, {"epoll", io::Backend::epoll}},
             "I/O backend: auto, uring or epoll."),
      text("node", "on_crash", &NodeConfig::on_crash,
           "What to do about a message that keeps crashing every member: skip it, or halt until an operator decides."),
      flag("node", "restart_after_crash", &NodeConfig::restart_after_crash,
           "Start again at once if a handler crashes. Otherwise the process ends, and can leave a core dump."),
      integer("node", "shutdown_timeout_ms", &NodeConfig::shutdown_timeout_ms, 100, 600'000,
              "Time limit for a graceful shutdown."),

      integer("threads", "executors", &NodeConfig::executors, 0, 64,
              "Number of executors, which run actors. 0 chooses automatically."),
      integer("threads", "perimeters", &NodeConfig::perimeters, 0, 64,
              "Number of client I/O threads. The first runs Raft. In a cluster, it has clients only if it is alone. 0 "
              "chooses automatically."),
      text("threads", "layout", &NodeConfig::threads,
           "Where executors run: auto, shared (on the first I/O thread) or dedicated (a thread each)."),
      integer("threads", "spin_us", &NodeConfig::spin_us, -1, 1'000'000,
              "Time an idle thread polls before it sleeps. -1 chooses automatically."),
      integer("threads", "sqpoll_cpu", &NodeConfig::sqpoll_cpu, -1, 4095,
              "Dedicate this CPU to a kernel thread that submits journal and network I/O (SQPOLL). -1 disables it."),
      flag("threads", "pin", &NodeConfig::pin, "Pin each thread to its own CPU."),
      integer("threads", "handler_timeout_ms", &NodeConfig::handler_timeout_ms, 0, 86'400'000,
              "Abort the process if a handler uses more CPU time. 0 disables this limit and query_timeout_ms."),
      integer("threads", "query_timeout_ms", &NodeConfig::query_timeout_ms, 1, 86'400'000,
              "Fail a query that runs longer than this or than handler_timeout_ms."),

      integer("limits", "max_connections", &NodeConfig::max_connections, 1, 1'000'000,
              "Maximum number of client connections."),
      integer("limits", "max_frame_bytes", &NodeConfig::max_frame_bytes, 0, message_bytes_limit,
              "Maximum size of a request or query. 0 uses [genesis] message_bytes."),
      integer("limits", "output_limit_bytes", &NodeConfig::output_limit_bytes, 0, 1 << 30,
              "Disconnect a client whose unread replies exceed this size. 0 chooses a size automatically."),
      integer("limits", "client_memory_bytes", &NodeConfig::client_memory_bytes, 0, 1LL << 40,
              "Disconnect the slowest clients if all client buffers together exceed this size. 0 is automatic."),
      integer("limits", "frame_timeout_ms", &NodeConfig::frame_timeout_ms, 100, 86'400'000,
              "Disconnect a client that takes longer to finish a frame or its handshake, or to read 1 MiB of replies."),

      integer("batches", "buffers", &NodeConfig::batch_buffers, 4, 1024,
              "Number of batch buffers. Must be a power of two."),
      integer("batches", "max_bytes", &NodeConfig::max_batch_bytes, 16 << 10, batch_bytes_limit,
              "Maximum size of a batch. The node raises it to fit the largest request."),
      integer("batches", "seal_depth", &NodeConfig::seal_depth, 1, 64,
              "Keep adding requests to the current batch while this many earlier batches have not executed."),
      integer("batches", "idle_checkpoint_ms", &NodeConfig::idle_checkpoint_ms, 10, 86'400'000,
              "Longest time for which requests stay unhashed. An idle or lightly loaded node then appends a checkpoint "
              "record."),

      integer("journal", "segment_bytes", &NodeConfig::segment_bytes, 16 << 20, 1 << 30,
              "Size of a segment file. The node raises it to fit the largest batch."),

      integer("clock", "max_jump_s", &NodeConfig::clock_max_jump_s, 0, 4'000'000'000,
              "If its wall clock jumps by more than this, a standalone node waits for `lockstep recover clock`."),

      integer("cluster", "node", &NodeConfig::cluster_node, 0, 63, "ID of this member. 0 runs a standalone node."),
      text("cluster", "name", &NodeConfig::cluster_name, "Cluster name. Must be the same on all members."),
      text("cluster", "members", &NodeConfig::cluster_members,
           "Peer addresses: \"1=db1:7100 2=10.0.0.2:7100\". This member advertises its own entry."),
      text("cluster", "listen", &NodeConfig::cluster_listen,
           "Listen address for peers, such as 0.0.0.0:7100. Empty uses this member's entry in members."),
      text("cluster", "key_file", &NodeConfig::cluster_key, "File with the shared secret that authenticates members."),
      text("cluster", "certificate", &NodeConfig::cluster_certificate,
           "PEM certificate file for mutual TLS between members. Empty disables TLS."),
      text("cluster", "certificate_key", &NodeConfig::cluster_certificate_key,
           "PEM file with the certificate's private key."),
      text("cluster", "authority", &NodeConfig::cluster_authority, "PEM file with the trusted CA certificates."),
      flag("cluster", "bootstrap", &NodeConfig::cluster_bootstrap,
           "Create a new cluster if the data directory is empty. Set on all initial members."),
      flag("cluster", "join", &NodeConfig::cluster_join,
           "If the data directory is empty, wait to be added by `lockstep cluster add`."),
      flag("cluster", "upgrade", &NodeConfig::cluster_upgrade,
           "Accept peers that run a different build. Set during a rolling upgrade."),
      integer("cluster", "election_ms", &NodeConfig::election_ms, 10, 60'000,
              "Election timeout. Use at least ten times the disk's worst-case sync latency."),
      integer(
          "cluster", "evidence_bytes", &NodeConfig::evidence_bytes, 0, 1LL << 32,
          "Memory that records recent handler calls, so that `replay bisect` can explain a divergence. 0 disables it."),

      text("http", "listen", &NodeConfig::http, "Listen address for requests, queries and streams. Empty disables it."),
      text("http", "advertise", &NodeConfig::advertise_http,
           "URL to which followers redirect while this member leads. Empty derives it from the member's addresses."),
      text("http", "origins", &NodeConfig::http_origins,
           "Origins of the web pages that may call the node, separated by spaces, or * for all."),
      text("http", "hosts", &NodeConfig::http_hosts,
           "Additional host names that anonymous clients may use without TLS, separated by spaces, or * for all."),

      text("clients", "credentials", &NodeConfig::client_credentials,
           "File that maps tokens and client certificates to principals. Without it or jwks, all clients are "
           "anonymous."),
      text("clients", "jwks", &NodeConfig::jwks,
           "HTTPS URL or file with the public keys (JWKS) that verify the signed tokens (JWTs) of token_issuer."),
      text("clients", "token_issuer", &NodeConfig::token_issuer, "The iss claim that a signed token must have."),
      text("clients", "token_audience", &NodeConfig::token_audience,
           "Audiences of which a signed token must name one, separated by spaces or commas."),
      text("clients", "token_audience_claim", &NodeConfig::token_audience_claim,
           "Claim that names the audience. Empty uses the first of aud, client_id and azp that the token has."),
      text("clients", "token_principal_claim", &NodeConfig::token_principal_claim,
           "Numeric claim whose value plus 10^12 is the principal. Empty uses a keyed hash of the iss and sub claims."),
      Key{"clients", "issuers",
          "More issuers: tables with jwks, token_issuer, token_audience and optionally token_audience_claim.",
          read_issuers, print_issuers},
      text("clients", "certificate", &NodeConfig::tls_certificate,
           "PEM certificate file of the client ports. Empty disables TLS."),
      text("clients", "certificate_key", &NodeConfig::tls_certificate_key,
           "PEM file with the certificate's private key."),
      flag("clients", "allow_anonymous", &NodeConfig::allow_anonymous,
           "Admit clients without a credential, even on a non-loopback address or if credentials or jwks is set."),
      flag("clients", "allow_plaintext_tokens", &NodeConfig::allow_plaintext_tokens,
           "Accept tokens without TLS on a non-loopback address, for example behind a proxy that provides TLS."),
      flag("clients", "forward", &NodeConfig::forward,
           "Forward each client to the leader, so that one address, such as a load balancer's, can serve the cluster."),
      integer("clients", "rate_limit", &NodeConfig::rate_limit, 0, 10'000'000,
              "Requests, queries and subscriptions that one principal may send per second. 0 disables the limit."),
      text("clients", "rate_limit_exempt", &NodeConfig::rate_limit_exempt,
           "Principals without a rate limit, such as your own services, separated by spaces or commas."),

      text("admin", "token_file", &NodeConfig::admin_token_file,
           "File with a token for the admin server that has all roles."),
      text("admin", "operators", &NodeConfig::admin_operators,
           "File with the operators' names, tokens and roles. `credentials add --operator` creates it."),
      text("admin", "certificate", &NodeConfig::admin_certificate,
           "PEM certificate file of the admin server. Empty disables TLS."),
      text("admin", "certificate_key", &NodeConfig::admin_certificate_key,
           "PEM file with the certificate's private key."),
      text("admin", "members", &NodeConfig::admin_members,
           "Admin addresses of all members, separated by spaces or commas, for the web console and for commands."),
      text("admin", "ca_file", &NodeConfig::admin_ca_file,
           "CA certificates for the https:// addresses in members. Empty trusts the system's CAs."),

      choice("log", "level", &NodeConfig::log_level,
             {{"debug", LogLevel::debug},
              {"info", LogLevel::info},
              {"warning", LogLevel::warning},
              {"error", LogLevel::error}},
             "Lowest level to log: debug, info, warning or error."),
      choice("log", "format", &NodeConfig::log_format, {{"text", LogFormat::text}, {"json", LogFormat::json}},
             "Log format: text, or json for one object per line."),
      text("log", "file", &NodeConfig::log_file, "Log file, which SIGHUP reopens. Empty logs to stderr."),
      text("log", "actor_file", &NodeConfig::actor_log, "File for cx.log() output. Empty discards the output."),

      budget("snapshots", "every_bytes", &NodeConfig::snapshot_every_bytes,
             "Take a snapshot after this many bytes of records. auto is the last snapshot's size, and at least 1 GiB. "
             "0 disables automatic snapshots."),
      integer("snapshots", "every_replay_ms", &NodeConfig::snapshot_every_replay_ms, 0, 86'400'000,
              "Also take a snapshot when replaying from the last one would take this long, and ten times as long as "
              "the snapshot. 0 disables this."),
      budget("snapshots", "history_bytes", &NodeConfig::snapshot_history_bytes,
             "Disk space for older snapshots, which speed up debugging. Those that the retained journal needs can "
             "exceed it. auto is 4 times the state's size, and at least 2 GiB."),
      flag("snapshots", "on_shutdown", &NodeConfig::snapshot_on_shutdown,
           "Save the state when the node stops. The next start then replays nothing. `upgrade --data` needs it."),
      integer("snapshots", "keep", &NodeConfig::snapshots_kept, 2, 64,
              "Number of snapshots to keep. The journal after the second newest snapshot is always kept."),
      integer(
          "snapshots", "quota_bytes", &NodeConfig::snapshot_quota_bytes, 0, 1LL << 40,
          "Memory for copies of pages that change during a snapshot. Requests are slowed to stay within this limit. "
          "0 means a quarter of the state's size."),
      budget("snapshots", "journal_bytes", &NodeConfig::journal_kept_bytes,
             "Journal bytes to retain for replay, if the disk has space. The journal reaches back to the snapshot "
             "before them. auto is 8 times the state's size, and at least 16 GiB."),
      integer("snapshots", "journal_hours", &NodeConfig::journal_kept_hours, 0, 1'000'000,
              "Maximum age of journal records retained only for replay. 0 means no limit."),

      text("backup", "token_file", &NodeConfig::backup_token_file,
           "File with a token for `lockstep backup`. It can read all data, but change nothing."),
      integer("backup", "keep_bytes", &NodeConfig::backup_kept_bytes, 0, any,
              "Journal bytes to retain beyond journal_bytes while a backup needs them. 0 forgets the backup."),

      integer("genesis", "seed", &NodeConfig::seed, 0, any, "Seed for random(). 0 selects a secret one."),
  };

  for (const LimitField& field : limit_fields()) keys.push_back(limit_key(field));
  return keys;
}

const std::vector<Key>& config_keys() {
  static const std::vector<Key> keys = make_config_keys();
  return keys;
}

const Key* find_key(std::string_view section, std::string_view name) {
  if (section == "batches" && name == "slabs") name = "buffers";  // The key's name in version 0.3.
  for (const Key& key : config_keys())
    if (section == key.section && name == key.name) return &key;
  return nullptr;
}

bool is_essential(const Key& key, const NodeConfig& config) {
  // See docs/reference/configuration.md#settings-to-learn-first.
  constexpr std::string_view first_keys[] = {
      "node.data",    "node.listen",         "node.admin",          "node.monitoring",         "node.releases",
      "http.listen",  "clients.credentials", "clients.certificate", "clients.certificate_key", "cluster.node",
      "cluster.name", "cluster.members",     "cluster.key_file",    "cluster.bootstrap",       "cluster.election_ms"};
  return std::ranges::count(first_keys, fmt::format("{}.{}", key.section, key.name)) != 0 ||
         key.print(config) != key.print(NodeConfig());
}

bool is_section(std::string_view section) {
  for (const Key& key : config_keys())
    if (section == key.section) return true;
  return false;
}

std::unexpected<Error> reject(const std::string& name, const toml::source_region& at, std::string_view what) {
  return fail(ErrorCode::usage, fmt::format("{}:{}: {}", name, at.begin.line, what));
}

Result<void> validate_admin(const NodeConfig& config) {
  if (!config.monitoring.empty()) LOCKSTEP_TRY(parse_endpoint(config.monitoring));
  if (config.admin_certificate.empty() != config.admin_certificate_key.empty())
    return fail(ErrorCode::usage, "[admin] TLS needs certificate and certificate_key: set both, or neither");
  for (const std::string& member : admin_members_of(config))
    if (const auto address = parse_admin_address(member); !address)
      return fail(ErrorCode::usage, "[admin] members: " + address.error().message);
  if (config.admin.empty()) return {};
  const auto admin = LOCKSTEP_TRY(parse_endpoint(config.admin));
  const bool has_tokens = !config.admin_token_file.empty() || !config.admin_operators.empty();
  if (is_loopback(admin) || (has_tokens && !config.admin_certificate.empty())) return {};
  return fail(
      ErrorCode::usage,
      fmt::format(
          "admin address {} is not on loopback, so it needs a token and TLS; set [admin] token_file or operators, "
          "certificate and certificate_key, or use 127.0.0.1:PORT with ssh -L; --monitoring exposes "
          "only metrics and health checks",
          config.admin));
}

Result<void> validate_cluster(const NodeConfig& config) {
  const auto reject = [](std::string_view text) { return fail(ErrorCode::usage, std::string(text)); };
  if (config.cluster_node == 0 && !config.cluster_members.empty())
    return reject("[cluster] members is set, but node is not; set node to this member's ID, or remove the section");
  if (config.cluster_node == 0) return {};
  if (config.cluster_name.empty() || config.cluster_members.empty() || config.cluster_key.empty())
    return reject("[cluster] name, members and key_file are required when node is set");
  if (!config.cluster_listen.empty()) LOCKSTEP_TRY(parse_endpoint(config.cluster_listen));
  const bool encrypts = !config.cluster_certificate.empty();
  if (encrypts != !config.cluster_certificate_key.empty() || encrypts != !config.cluster_authority.empty())
    return reject("[cluster] TLS needs certificate, certificate_key and authority: set all three, or none");
  if (config.cluster_bootstrap && config.cluster_join)
    return reject("[cluster] bootstrap and join are mutually exclusive");
  if (config.durability == Durability::none)
    return reject("[node] durability must be \"fsync\" or \"write\" on a cluster member");
  return {};
}

std::vector<std::string> config_key_names() {
  std::vector<std::string> names{"batches.slabs"};  // A former name comes first, so that the current one overrides it.
  for (const Key& key : config_keys()) names.push_back(fmt::format("{}.{}", key.section, key.name));
  return names;
}

std::string variable_of(std::string key) {
  for (char& c : key) c = c == '.' ? '_' : static_cast<char>(std::toupper(c));
  return "LOCKSTEP_" + key;
}

/// Returns true for variables that Kubernetes defines, such as LOCKSTEP_ADMIN_PORT for a Service named lockstep-admin.
bool is_service_link(std::string_view name) {
  return name.contains("_SERVICE_") || name.contains("_PORT_") || name.ends_with("_PORT");
}

/// Returns true if the environment variable `name` may be a misspelling of the variable for the configuration `key`
/// ("section.option"): it starts with the same section, or has the right option but omits the section.
bool resembles_key(std::string_view name, const std::string& key) {
  const std::size_t after_dot = key.find('.') + 1;
  return name.starts_with(variable_of(key.substr(0, after_dot))) || name == variable_of(key.substr(after_dot));
}

}  // namespace

Result<AdminAddress> parse_admin_address(const std::string& text) {
  const bool uses_tls = text.starts_with("https://");
  std::string address = text;
  if (uses_tls || text.starts_with("http://")) {
    address.erase(0, text.find("//") + 2);
    if (address.ends_with('/')) address.pop_back();
  }
  return AdminAddress(LOCKSTEP_TRY(parse_endpoint(address)), uses_tls);
}

std::optional<HttpsUrl> parse_https_url(std::string_view text) {
  constexpr std::string_view scheme = "https://";
  const auto is_allowed = [](char c) { return c > ' ' && c <= '~' && c != '#'; };
  if (!text.starts_with(scheme) || !std::ranges::all_of(text, is_allowed)) return std::nullopt;
  text.remove_prefix(scheme.size());
  const std::string authority(text.substr(0, text.find('/')));
  text.remove_prefix(authority.size());
  const bool has_port = authority.contains(':') && !authority.ends_with(']');
  const auto endpoint = parse_member_address(has_port ? authority : authority + ":443");
  if (authority.empty() || authority.starts_with(':') || !endpoint) return std::nullopt;
  return HttpsUrl{*endpoint, authority, std::string(text.empty() ? "/" : text)};
}

std::vector<TrustedIssuer> issuers_of(const NodeConfig& config) {
  std::vector<TrustedIssuer> all;
  const TokenRules rules{config.token_issuer, config.token_audience, config.token_principal_claim,
                         config.token_audience_claim};
  if (!config.jwks.empty() || rules != TokenRules{}) all.push_back({config.jwks, rules});
  all.append_range(config.issuers);
  return all;
}

std::vector<std::string> admin_members_of(const NodeConfig& config) {
  std::vector<std::string> members;
  std::string text = config.admin_members;
  std::ranges::replace(text, ',', ' ');
  std::istringstream words(text);
  for (std::string word; words >> word;) members.push_back(word);
  return members;
}

std::string_view durability_name(Durability durability) {
  switch (durability) {
    case Durability::fsync:
      return "fsync";
    case Durability::write:
      return "write";
    case Durability::none:
      return "none";
  }
  return "?";
}

Result<void> parse_config(std::string_view toml_text, const std::string& name, NodeConfig& config) {
  toml::table parsed;
  try {
    parsed = toml::parse(toml_text);
  } catch (const toml::parse_error& error) {
    return reject(name, error.source(), error.description());
  }
  for (const auto& [section, content] : parsed) {
    const toml::table* table = content.as_table();
    if (table == nullptr || !is_section(section.str()))
      return reject(name, content.source(),
                    fmt::format("unknown section or key '{}'; --dump-config --all lists all keys", section.str()));
    for (const auto& [entry, value] : *table) {
      const Key* key = find_key(section.str(), entry.str());
      if (key == nullptr)
        return reject(
            name, value.source(),
            fmt::format("unknown key '{}' in [{}]; --dump-config --all lists all keys", entry.str(), section.str()));
      if (const auto wanted = key->read(config, value))
        return reject(name, value.source(), fmt::format("[{}] {} must be {}", section.str(), entry.str(), *wanted));
    }
  }
  return {};
}

Result<void> set_config(std::string_view key, const std::string& text, std::string_view flag, NodeConfig& config) {
  const auto dot = key.find('.');
  const Key* const known = find_key(key.substr(0, dot), key.substr(dot + 1));
  LOCKSTEP_ASSERT(known != nullptr, "flag must map to a known configuration key");
  auto wanted = known->read(config, toml::value<std::string>(text));
  if (const auto number = parse_decimal<std::int64_t>(text); wanted && number)
    wanted = known->read(config, toml::value<std::int64_t>(*number));
  if (wanted && (text == "true" || text == "false")) wanted = known->read(config, toml::value<bool>(text == "true"));
  if (wanted) return fail(ErrorCode::usage, fmt::format("{}: must be {}, not '{}'", flag, *wanted, text));
  return {};
}

Result<void> apply_environment(NodeConfig& config) {
  for (const std::string& key : config_key_names()) {
    const std::string name = variable_of(key);
    if (const char* const value = std::getenv(name.c_str())) LOCKSTEP_TRY(set_config(key, value, name, config));
  }
  return {};
}

void warn_of_unknown_variables() {
  const std::vector<std::string> keys = config_key_names();
  for (char** entry = environ; *entry != nullptr; ++entry) {
    const std::string_view assignment = *entry, name = assignment.substr(0, assignment.find('='));
    if (name == "LOCKSTEP_TOKEN_FILE" || name == "LOCKSTEP_ADMIN") continue;  // These are for other commands.
    if (!name.starts_with("LOCKSTEP_") || is_service_link(name) || std::ranges::count(keys, name, variable_of) != 0)
      continue;
    if (std::ranges::any_of(keys, [&](const std::string& key) { return resembles_key(name, key); }))
      log(LogLevel::warning, "node",
          "ignoring the environment variable {}; use LOCKSTEP_SECTION_KEY with a key that --dump-config --all lists",
          name);
  }
}

Result<void> load_config(const std::string& path, NodeConfig& config) {
  const auto reject = [&](int error) {
    return fail(ErrorCode::usage, fmt::format("cannot read the configuration {}: {}", path, errno_text(error)));
  };
  const std::unique_ptr<std::FILE, int (*)(std::FILE*)> file(std::fopen(path.c_str(), "re"), std::fclose);
  if (file == nullptr) return reject(errno);
  std::string content;
  for (char part[4096]; const std::size_t bytes = std::fread(part, 1, sizeof part, file.get());)
    content.append(part, bytes);
  if (std::ferror(file.get()) != 0) return reject(errno);  // For example, the path is a directory.
  return parse_config(content, path, config);
}

Result<void> validate(const NodeConfig& config) {
  const auto reject = [](std::string text) { return fail(ErrorCode::usage, std::move(text)); };
  if (config.data.empty()) return reject("no data directory; specify one with --data DIR");

  LOCKSTEP_TRY(parse_endpoint(config.listen));
  if (!config.resp.empty() && config.make_resp_codec == nullptr)
    return reject("this program does not support the Redis protocol; remove [node] resp");
  if (!config.advertise_resp.empty()) LOCKSTEP_TRY(parse_endpoint(config.advertise_resp));
  LOCKSTEP_TRY(validate_admin(config));
  LOCKSTEP_TRY(validate_client_ports(config));

  if (!std::has_single_bit(config.batch_buffers))
    return reject(fmt::format("[batches] buffers is {}; it must be a power of two", config.batch_buffers));
  if (config.max_batch_bytes % 4096 != 0)
    return reject(fmt::format("[batches] max_bytes is {}; it must be a multiple of 4096", config.max_batch_bytes));
  if (config.max_frame_bytes != 0 && config.max_frame_bytes < 256)
    return reject(fmt::format("[limits] max_frame_bytes is {}; it must be 0 or at least 256", config.max_frame_bytes));
  if (config.segment_bytes % 4096 != 0)
    return reject(fmt::format("[journal] segment_bytes is {}; it must be a multiple of 4096", config.segment_bytes));

  if (config.ipc.starts_with("ipc:")) return reject("[node] ipc must be a path; only clients write ipc: before it");
  if (config.sqpoll_cpu >= 0 && config.io == io::Backend::epoll)
    return reject("[threads] sqpoll_cpu requires io_uring; remove it, or set [node] io = \"uring\"");
  if (config.on_crash != "skip" && config.on_crash != "halt")
    return reject(fmt::format("[node] on_crash must be skip or halt, not '{}'", config.on_crash));
  if (config.threads != "auto" && config.threads != "shared" && config.threads != "dedicated")
    return reject(fmt::format("[threads] layout must be auto, shared or dedicated, not '{}'", config.threads));

  LOCKSTEP_TRY(validate(Genesis(config.genesis, 0)));
  return validate_cluster(config);
}

Result<void> check_genesis(const NodeConfig& config, const Genesis& existing) {
  std::string differing;
  const auto compare_key = [&](const char* key, std::uint64_t wanted, std::uint64_t actual) {
    if (wanted != 0 && wanted != actual)
      differing += fmt::format("{}{} = {} (configured: {})", differing.empty() ? "" : ", ", key, actual, wanted);
  };
  compare_key("seed", config.seed, existing.cluster_seed);
  for (const LimitField& field : limit_fields())
    if (config.genesis_keys.contains(field.name))
      compare_key(field.name, field.get(config.genesis), field.get(existing));
  if (differing.empty()) return {};
  return fail(ErrorCode::usage,
              fmt::format("{}: [genesis] settings cannot change at startup, but the configuration differs from the "
                          "journal, which has {}; remove these keys from the configuration, or apply new limits "
                          "with `upgrade --data DIR --config FILE`",
                          config.data, differing));
}

Limits limits_for_upgrade(const NodeConfig& config, const Genesis& current) {
  Limits limits = static_cast<const Limits&>(current);
  for (const LimitField& field : limit_fields()) {
    Limits unset = static_cast<const Limits&>(current);
    field.set(unset, 0);
    if (field.get(Genesis(unset, 0)) == field.get(current)) field.set(limits, 0);
    if (config.genesis_keys.contains(field.name)) field.set(limits, field.get(config.genesis));
  }
  return limits;
}

void derive_sizes(NodeConfig& config, const Genesis& genesis, std::size_t schema_bytes) {
  static_assert(record_bytes(sizeof(RecordPrefix) + message_bytes_limit) <= batch_bytes_limit);
  if (config.max_frame_bytes == 0) config.max_frame_bytes = genesis.message_bytes;
  if (config.output_limit_bytes == 0) config.output_limit_bytes = std::max(8U << 20U, 32 * genesis.message_bytes);
  config.output_limit_bytes = std::max({config.output_limit_bytes, 64U << 10U, 4 * genesis.message_bytes});
  if (config.client_memory_bytes == 0)
    config.client_memory_bytes =
        std::min<std::uint64_t>(8ULL * std::max(config.output_limit_bytes, 32U << 20U), host_limits().memory_bytes / 8);
  const std::uint64_t largest_message = std::max({genesis.message_bytes, config.max_frame_bytes, 1U << 20U});
  config.client_memory_bytes = std::max(config.client_memory_bytes, 16 * largest_message * config.perimeters);
  const std::uint64_t eight_messages_each = 8ULL * genesis.message_bytes * ThreadLayout(config).executors();
  config.snapshot_quota_grows |= config.snapshot_quota_bytes == 0;
  if (config.snapshot_quota_bytes == 0)
    config.snapshot_quota_bytes = std::max<std::uint64_t>(64U << 20U, eight_messages_each);
  config.snapshot_quota_bytes = std::max<std::uint64_t>(config.snapshot_quota_bytes, 1U << 20U);
  constexpr std::size_t ban_bytes = record_bytes(HandlerBan::max_per_record * sizeof(HandlerBan));
  const std::size_t largest = round_up_to_block(
      std::max(ban_bytes + record_bytes(sizeof(RecordPrefix) + config.max_frame_bytes), schema_bytes));
  config.max_batch_bytes = std::max(config.max_batch_bytes, static_cast<std::uint32_t>(largest));
  config.segment_bytes = std::max(config.segment_bytes, std::uint64_t{3} * block_total_bytes(config.max_batch_bytes));
}

std::string dump_config(const NodeConfig& config, DumpedKeys keys) {
  std::string out;
  std::string_view section;
  for (const Key& key : config_keys()) {
    if (config.make_resp_codec == nullptr && std::string_view(key.name).ends_with("resp")) continue;
    if (keys == DumpedKeys::essential && !is_essential(key, config)) continue;
    if (section != key.section) {
      section = key.section;
      out += fmt::format("{}[{}]\n", out.empty() ? "" : "\n", section);
    }
    out += fmt::format("{:<44}  # {}\n", fmt::format("{} = {}", key.name, key.print(config)), key.help);
  }
  return out;
}

}  // namespace lockstep
