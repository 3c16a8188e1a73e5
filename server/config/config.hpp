// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Settings and defaults for `serve`. The key table in config.cpp describes each setting.
///
/// Settings that affect actor state are under [genesis]. Only an upgrade can change them. They are stored in the
/// first journal record.

#include <algorithm>
#include <array>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/error.hpp"
#include "base/host_limits.hpp"
#include "base/log.hpp"
#include "cluster/consensus/raft_engine.hpp"
#include "journal/write/durability.hpp"
#include "lockstep/detail/codec_factory.hpp"
#include "runtime/authentication/signed_token.hpp"
#include "runtime/core/genesis.hpp"
#include "runtime/io/reactor.hpp"
#include "runtime/io/sockets.hpp"

namespace lockstep {

[[nodiscard]] std::string_view durability_name(Durability durability);

class ClientAccess;
class NextRelease;
struct HttpRequest;
struct HttpResponse;
/// What a process has learned about corruption of its state. It outlasts a reopening of the node. `host_faults`
/// also outlasts an upgrade and a restart after a crash.
struct MemoryFaults {
  std::uint32_t host_faults = 0;                    ///< Corruptions that a replay has not reproduced.
  std::vector<std::uint32_t> untracked_types = {};  ///< Actor types whose corruption a replay has reproduced.
  std::optional<std::uint32_t> suspect_type = {};   ///< That of the last corruption, until a replay has judged it.
  std::string kept_copy = {};                       ///< The file with the corrupt state, if that was the only copy.
};

struct NodeConfig {
  std::string data;                       ///< Data directory.
  std::string listen = "127.0.0.1:7070";  ///< Listen address for lockstep's own client protocol.
  std::string ipc;                        ///< Path of the Unix socket for shared-memory clients; empty disables it.
  std::string resp;                       ///< Listen address for the Redis protocol; empty disables it.
  std::string advertise_resp;             ///< Address given to Redis Sentinel clients; empty is automatic.
  std::string admin = "127.0.0.1:0";      ///< Listen address of the admin HTTP server; empty disables it.
  /// ID of a build that may start even if the node cannot verify that it computes the same results as the previous
  /// build, as after an unclean shutdown. See server/recovery/node_recovery.hpp.
  std::string trusted_build;
  std::string releases;  ///< Directory with the executable of each release, for upgrades; empty if there is none.
  Durability durability = Durability::fsync;
  io::Backend io = io::Backend::automatic;

  std::uint32_t executors = 0;                ///< Number of threads that run actors; 0 is automatic.
  std::uint32_t perimeters = 0;               ///< Number of client I/O threads; 0 is automatic.
  std::string threads = "auto";               ///< Executors on the "shared" I/O thread, on "dedicated" ones, or "auto".
  std::int64_t spin_us = -1;                  ///< Time an idle thread polls before sleeping; -1 is automatic.
  bool pin = false;                           ///< Pin each thread to its own CPU, in order.
  std::int32_t sqpoll_cpu = -1;               ///< CPU of the kernel thread that polls the first io_uring; -1 for none.
  std::uint32_t handler_timeout_ms = 10'000;  ///< Abort the process if a handler runs longer; 0 for no limit.
  std::uint32_t query_timeout_ms = 1000;      ///< Fail a query that runs longer.

  std::string on_crash = "skip";  ///< "skip" or "halt".
  [[nodiscard]] bool skips_crashes() const { return on_crash == "skip"; }
  bool restart_after_crash = true;

  std::uint32_t max_connections = 4096;
  std::uint32_t max_frame_bytes = 0;        ///< Maximum size of a request or query; 0 uses message_bytes.
  std::uint32_t output_limit_bytes = 0;     ///< Limit on unread replies per client; 0 is automatic.
  std::uint64_t client_memory_bytes = 0;    ///< Limit on the buffers of all clients; 0 is automatic.
  std::uint32_t frame_timeout_ms = 30'000;  ///< Time a client has to finish sending a frame or its handshake.
  std::uint32_t shutdown_timeout_ms = 5000;

  std::uint32_t batch_buffers = 16;
  std::uint32_t max_batch_bytes = 1 << 20;
  std::uint32_t seal_depth = 2;             ///< Keep filling the current batch while this many have not executed.
  std::uint32_t idle_checkpoint_ms = 1000;  ///< Longest time from a batch to the next checkpoint.
  std::uint64_t segment_bytes = 64 << 20;
  bool journal_pack = true;  ///< Pack full segments. Not configurable from a file.

  /// Largest wall clock jump that a standalone node adopts without an operator's approval. The default is three days.
  std::int64_t clock_max_jump_s = 259'200;

  std::uint32_t cluster_node = 0;  ///< Member ID; 0 for a standalone node.
  std::string cluster_name;
  /// Peer addresses: "1=db1:7100 2=10.0.0.2:7100". Only a new cluster takes its membership from this list.
  std::string cluster_members;
  std::string cluster_listen;       ///< Listen address for peers; empty uses this node's entry in `cluster_members`.
  std::string cluster_key;          ///< Path of the shared secret with which members authenticate each other.
  std::string cluster_certificate;  ///< Path of the TLS certificate; empty disables TLS.
  std::string cluster_certificate_key;  ///< Path of the private key.
  std::string cluster_authority;        ///< Path of the CA certificates.
  /// Create a new cluster if the data directory is empty.
  bool cluster_bootstrap = false;
  /// If the data directory is empty, wait to be added to a running cluster.
  bool cluster_join = false;
  bool cluster_upgrade = false;     ///< Accept peers that run a different build.
  std::uint32_t election_ms = 150;  ///< Minimum election timeout; randomized up to twice this value.
  [[nodiscard]] std::uint32_t heartbeat_ms() const { return std::min(election_ms / 10, 15U); }
  /// Total memory in which the executors record their recent writes, for diagnosing a divergence; 0 disables this.
  std::uint64_t evidence_bytes = 64 << 20;
  int admin_listener = -1;            ///< A socket that already listens on `admin`, or -1. The node does not close it.
  bool is_simulated = false;          ///< The simulator polls the node, so its startup must not use other threads.
  bool scrubs_in_simulation = false;  ///< A real node always checks its memory.
  /// A start scans the segments that it does not need only up to this total size. UINT64_MAX scans every file.
  std::uint64_t old_segment_scan_bytes = 4 << 20;
  /// Not configurable from a file; the simulator sets it, so that one run covers both paths to the sequencer.
  bool has_clients_on_all_threads = false;
  /// A member with several client I/O threads keeps its clients off the first, which runs Raft.
  [[nodiscard]] std::uint32_t first_thread_with_clients() const {
    return cluster_node != 0 && perimeters > 1 && !has_clients_on_all_threads ? 1 : 0;
  }
  /// Creates the Raft engine. Not configurable from a file; the simulator replaces it to seed and observe the engine.
  std::function<decltype(consensus::make_raft_engine)> make_engine = consensus::make_raft_engine;
  /// Seeds the connection IDs. If unset, each start draws a seed. Not configurable from a file; the simulator sets it.
  std::optional<std::uint64_t> route_seed;
  /// See Perimeter::Options. Not configurable from a file; the simulator lowers it.
  std::uint32_t max_subscriptions = 65'536;
  /// Replaces PollBudget::Limits::bytes, unless it is 0. Not configurable from a file; the simulator sets it.
  std::uint32_t poll_budget_bytes = 0;
  /// Creates the object that runs the migrations of one online upgrade. Not configurable from a file; `serve` sets it.
  std::function<std::shared_ptr<NextRelease>()> next_release;
  /// Measures the node's memory. Not configurable from a file; the simulator replaces it. Thread-safe.
  std::function<MemoryUse()> read_memory = read_memory_use;

  std::string
      client_credentials;  ///< Path of the credentials file. Without it or an issuer, all clients are anonymous.
  std::string jwks;        ///< Path or HTTPS URL of the public keys of `token_issuer`, or empty.
  std::string token_issuer;
  std::string token_audience;
  std::string token_audience_claim;
  std::string token_principal_claim;   ///< If empty, the principal is a hash of the issuer and the subject.
  std::vector<TrustedIssuer> issuers;  ///< In addition to `token_issuer`. None has a principal claim.
  std::string tls_certificate;         ///< Path of the client ports' TLS certificate; empty disables TLS.
  std::string tls_certificate_key;
  std::uint32_t rate_limit = 0;   ///< Messages per second of one principal; 0 for no limit.
  std::string rate_limit_exempt;  ///< Principals, separated by spaces or commas.
  bool allow_anonymous = false;
  bool allow_plaintext_tokens = false;
  /// The loaded credentials and certificate. `serve` sets this field, so that a reopened node keeps the last valid ones
  /// even if the files have become invalid.
  std::shared_ptr<ClientAccess> client_access;

  std::string http;            ///< Listen address for the application's HTTP interface; empty disables it.
  bool forward = false;        ///< See Forwarder.
  std::string advertise_http;  ///< URL at which other members tell HTTP clients to reach this node; empty is automatic.
  std::string http_origins;    ///< Origins of the web pages that may call the node.
  /// Extra host names that anonymous clients without TLS may send in the Host header. The node checks that header to
  /// prevent DNS rebinding attacks.
  std::string http_hosts;

  std::string admin_token_file;       ///< Path of the token for remote access to the admin server.
  std::string admin_operators;        ///< Path of the file with the operators' names, tokens and roles.
  std::string admin_certificate;      ///< Path of the admin server's TLS certificate; empty disables TLS.
  std::string admin_certificate_key;  ///< Path of the private key.
  std::string admin_members;          ///< Admin addresses of all members, for the web console.
  std::string admin_ca_file;          ///< Path of the CA certificates that verify `admin_members`.
  std::string monitoring;             ///< Listen address for only /metrics, /livez and /readyz; empty disables it.
  /// Program::resp. Not configurable from a file; `serve` sets it.
  detail::CodecFactory make_resp_codec = nullptr;
  /// Serves the web console. `admin` is the node's admin address. Not configurable from a file; `serve` sets it.
  std::function<HttpResponse(const HttpRequest&, const std::string& admin)> console;

  LogLevel log_level = LogLevel::info;
  LogFormat log_format = LogFormat::text;
  std::string log_file;   ///< Empty for stderr.
  std::string actor_log;  ///< File for Context::log() output; empty discards it.

  // A budget that is unset follows the size of the state.
  std::optional<std::uint64_t> snapshot_every_bytes;  ///< Bytes of records between snapshots; 0: on request only.
  std::uint32_t snapshot_every_replay_ms = 500;       ///< Replay time between snapshots of a small state; 0: no limit.
  std::uint32_t snapshots_kept = 2;
  std::optional<std::uint64_t> snapshot_history_bytes;  ///< Disk space for older snapshots, which speed up debugging.
  bool snapshot_on_shutdown = true;                     ///< The node saves its state when it stops.
  std::uint64_t snapshot_quota_bytes = 0;  ///< Memory for state modified during a snapshot; 0 is automatic.
  bool snapshot_quota_grows = false;       ///< Lets an automatic snapshot quota grow to a quarter of the state.
  std::optional<std::uint64_t> journal_kept_bytes;  ///< Extra journal kept for replay, beyond what recovery needs.
  std::uint64_t journal_kept_hours = 0;             ///< Maximum age of journal kept only for replay; 0 for no limit.

  std::string backup_token_file;                  ///< Path of a token that can only read the backup endpoints.
  std::uint64_t backup_kept_bytes = 16ULL << 30;  ///< Further journal kept while a backup needs it.

  Limits genesis;
  std::uint64_t seed = 0;  ///< Seed for the actors' random(); 0 chooses a seed automatically.
  /// The hash secret for a new journal. If it is unknown, a standalone node generates one and a member obtains one from
  /// its peers. Not configurable from a file; `serve` sets it when a member reopens, and the simulator fixes it.
  HashSecret hash_secret = unknown_hash_secret;
  MemoryFaults memory_faults;          ///< Not configurable from a file; `serve` sets it when the node reopens.
  std::set<std::string> genesis_keys;  ///< Names of the `genesis` fields that the user set explicitly.
};

/// The address of an admin port, and the reason to trust it with the operator's token. The token goes there only if
/// the operator has named the address, or if the server proves that it has the private half of `public_key`. An address
/// that is parsed from text has neither reason, so pass on the object and not its text().
struct AdminAddress {
  AdminAddress(io::Endpoint at, bool tls = false) : endpoint(std::move(at)), uses_tls(tls) {}
  [[nodiscard]] std::string text() const { return (uses_tls ? "https://" : "") + endpoint.text(); }

  io::Endpoint endpoint;
  bool uses_tls;
  bool is_named = false;   ///< See parse_named_address().
  std::string public_key;  ///< See MembershipKey.
};

/// Parses "HOST:PORT", "http://HOST:PORT" or "https://HOST:PORT". A URL may end with a slash.
[[nodiscard]] Result<AdminAddress> parse_admin_address(const std::string& text);

struct HttpsUrl {
  io::Endpoint endpoint;
  std::string authority;  ///< For the Host header.
  std::string target;     ///< The path and the query.
};

/// Parses "https://HOST[:PORT][/PATH[?QUERY]]", in printable ASCII.
[[nodiscard]] std::optional<HttpsUrl> parse_https_url(std::string_view text);

/// Returns `config.token_issuer` with its settings, if any of them is set, followed by `config.issuers`.
[[nodiscard]] std::vector<TrustedIssuer> issuers_of(const NodeConfig& config);

/// Splits `config.admin_members` into addresses.
[[nodiscard]] std::vector<std::string> admin_members_of(const NodeConfig& config);

/// Applies a TOML file to `config`. Rejects unknown keys and invalid values, reporting the file, line and key.
[[nodiscard]] Result<void> load_config(const std::string& path, NodeConfig& config);

/// Like load_config(), but parses `text`. `name` is the file name used in errors.
[[nodiscard]] Result<void> parse_config(std::string_view text, const std::string& name, NodeConfig& config);

/// Sets a known key, such as "threads.executors", from a command-line value. `text` is a literal string, a decimal
/// number, true or false, not TOML. `flag` is used in errors.
[[nodiscard]] Result<void> set_config(std::string_view key, const std::string& text, std::string_view flag,
                                      NodeConfig& config);

/// Applies the environment to `config`. LOCKSTEP_CLUSTER_ELECTION_MS, for example, sets election_ms in [cluster]. An
/// error names the variable with the invalid value.
[[nodiscard]] Result<void> apply_environment(NodeConfig& config);

/// Logs a warning for each variable that looks like a misspelt setting.
void warn_of_unknown_variables();

/// Checks addresses, alignment and constraints between keys.
[[nodiscard]] Result<void> validate(const NodeConfig& config);

/// Fails if `config` sets a [genesis] key to a value other than the one in the existing journal.
[[nodiscard]] Result<void> check_genesis(const NodeConfig& config, const Genesis& existing);

/// Returns the limits for the release after `current`. A limit that `config` sets takes that value. Other limits keep
/// their current values, except that a limit at its automatically computed default is reset to 0, so that the default
/// is computed again.
[[nodiscard]] Limits limits_for_upgrade(const NodeConfig& config, const Genesis& current);

/// Chooses a value for each size setting that is 0 (automatic). Also raises any size that is too small for the largest
/// message or for the program's schema.
void derive_sizes(NodeConfig& config, const Genesis& genesis, std::size_t schema_bytes);

/// The essential keys are those to learn first, and any whose value is not the default.
enum class DumpedKeys : bool { essential, all };

/// Returns the configuration as commented TOML that parse_config() can read back.
[[nodiscard]] std::string dump_config(const NodeConfig& config, DumpedKeys keys = DumpedKeys::all);

/// The TCP ports for clients, in the order of their listeners.
struct ClientPort {
  enum : std::size_t { native, resp, http };

  const char* name;  ///< In the ready file and in a handover.
  std::string NodeConfig::* address;
};
inline constexpr ClientPort client_ports[] = {
    {"listen", &NodeConfig::listen}, {"resp", &NodeConfig::resp}, {"http", &NodeConfig::http}};
/// The bound addresses, indexed by ClientPort. The port number is 0 for a port that is not open.
using ClientEndpoints = std::array<io::Endpoint, std::size(client_ports)>;

}  // namespace lockstep
