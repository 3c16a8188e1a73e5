// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Settings and defaults for `serve`. The key table in config.cpp describes each setting.
///
/// Settings that affect actor state are under [genesis]. They apply only to a new data directory and are stored in the
/// first journal record.

#include <cstdint>
#include <functional>
#include <string>
#include <string_view>
#include <vector>

#include "base/error.hpp"
#include "consensus/raft_engine.hpp"
#include "runtime/core/durability.hpp"
#include "runtime/io/reactor.hpp"

namespace lockstep {

[[nodiscard]] std::string_view durability_name(Durability durability);

struct GenesisOptions {
  std::uint32_t shards = 64;                 ///< Determines execution order.
  std::uint32_t max_rounds = 64;             ///< Maximum depth of actor-to-actor sends within one batch.
  std::uint32_t checkpoint_interval = 1024;  ///< In sequence numbers.
  std::uint64_t seed = 0;                    ///< Seed for random(); 0 generates one.
};

struct NodeConfig {
  std::string data;                       ///< Data directory.
  std::string listen = "127.0.0.1:7070";  ///< Native protocol.
  std::string resp;                       ///< Redis protocol; empty disables it.
  std::string admin = "127.0.0.1:0";      ///< Admin HTTP server; empty disables it.
  Durability durability = Durability::fsync;
  io::Backend io = io::Backend::automatic;

  std::uint32_t executors = 0;                ///< 0: one per core not used by a perimeter, at least 1.
  std::uint32_t perimeters = 1;               ///< Client I/O threads.
  std::string threads = "auto";               ///< "auto", "one" or "dedicated".
  std::int64_t spin_us = -1;                  ///< Idle polling time; -1: 20 if a core is free, else 0.
  bool pin = false;                           ///< Pin each thread to its own CPU, in order.
  std::uint32_t handler_timeout_ms = 10'000;  ///< 0 disables the watchdog.

  std::uint32_t max_connections = 4096;
  std::uint32_t max_frame_bytes = 256 * 1024;  ///< Per request, excluding the header.
  std::uint32_t output_limit_bytes = 8 << 20;  ///< Limit on unread replies per client.
  std::uint32_t frame_timeout_ms = 30'000;     ///< Also applies to the handshake.
  std::uint32_t shutdown_timeout_ms = 5000;

  std::uint32_t batch_slabs = 16;
  std::uint32_t max_batch_bytes = 1 << 20;
  std::uint32_t seal_depth = 2;  ///< Keep filling the current batch while this many batches await commit.
  std::uint64_t segment_bytes = 64 << 20;
  std::uint32_t journal_inflight = 8;  ///< Concurrent block writes.

  std::uint32_t cluster_node = 0;  ///< Member ID; 0 for a standalone node.
  std::string cluster_name;
  /// Initial peer addresses: "1=10.0.0.1:7100 2=10.0.0.2:7100". A membership in the log takes precedence.
  std::string cluster_members;
  std::string cluster_key;              ///< Path of the shared secret.
  std::string cluster_certificate;      ///< Path of the TLS certificate; empty disables TLS.
  std::string cluster_certificate_key;  ///< Path of the private key.
  std::string cluster_authority;        ///< Path of the CA certificates.
  /// Create a new cluster if the data directory is empty.
  bool cluster_bootstrap = false;
  /// If the data directory is empty, wait to be added to a running cluster.
  bool cluster_join = false;
  bool cluster_upgrade = false;     ///< Accept peers that run a different build.
  std::uint32_t election_ms = 150;  ///< The timeout is randomized up to twice this value.
  std::uint32_t heartbeat_ms = 15;
  /// Creates the Raft engine. Not configurable from a file; the simulator replaces it to seed and observe the engine.
  std::function<decltype(consensus::make_raft_engine)> make_engine = consensus::make_raft_engine;

  std::string actor_log;  ///< File for Context::log() output; empty discards it.

  std::uint64_t snapshot_every_bytes = 1 << 30;  ///< Journal bytes between snapshots; 0: on request only.
  std::uint32_t snapshots_kept = 2;
  std::uint64_t snapshot_quota_bytes = 64 << 20;   ///< Memory for pages modified during a snapshot.
  std::uint64_t journal_kept_bytes = 16ULL << 30;  ///< Extra journal kept for replay, beyond what recovery needs.
  std::uint64_t journal_kept_hours = 0;            ///< 0: no age limit.

  GenesisOptions genesis;
};

/// Applies a TOML file to `config`. Rejects unknown keys and invalid values, reporting the file, line and key.
[[nodiscard]] Result<void> load_config(const std::string& path, NodeConfig& config);

/// Like load_config(), but parses `text`. `name` is the file name used in errors.
[[nodiscard]] Result<void> parse_config(std::string_view text, const std::string& name, NodeConfig& config);

/// Sets a known key, such as "threads.executors", from a command-line value. `text` is a literal string or a decimal
/// number, not TOML. `flag` is used in errors.
[[nodiscard]] Result<void> set_config(std::string_view key, const std::string& text, std::string_view flag,
                                      NodeConfig& config);

/// Checks addresses, alignment and constraints between keys.
[[nodiscard]] Result<void> validate(const NodeConfig& config);

/// Returns the configuration as commented TOML that parse_config() can read back.
[[nodiscard]] std::string dump_config(const NodeConfig& config);

}  // namespace lockstep
