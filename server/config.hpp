// SPDX-License-Identifier: Apache-2.0
#pragma once

/// NodeConfig: everything `serve` can be told, with its defaults; the one list that the TOML file, --dump-config and
/// the node share. What the state depends on stands under [genesis]: it is read only when a data directory is new,
/// travels in the journal's first record, and is ignored when a directory already has a history.

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "base/error.hpp"
#include "runtime/core/durability.hpp"
#include "runtime/io/reactor.hpp"

namespace lockstep {

[[nodiscard]] std::string_view durability_name(Durability durability);

struct GenesisOptions {
  std::uint32_t shards = 64;                 ///< order is decided by shard, so this is for ever
  std::uint32_t max_rounds = 64;             ///< rounds of actor-to-actor messages in one batch
  std::uint32_t checkpoint_interval = 1024;  ///< sequence numbers between state roots
  std::uint64_t seed = 0;                    ///< of random(); 0 draws one
};

struct NodeConfig {
  std::string data;                       ///< data directory
  std::string listen = "127.0.0.1:7070";  ///< native frames
  std::string resp;                       ///< RESP2; empty: not served
  std::string admin = "127.0.0.1:0";      ///< /metrics, /status, /hash; empty: not served
  Durability durability = Durability::fsync;
  io::Backend io = io::Backend::automatic;

  std::uint32_t executors = 0;                ///< 0: one per core left after the perimeter, at least 1
  std::uint32_t perimeters = 1;               ///< cores that face clients; the first is also the sequencer's
  std::string threads = "auto";               ///< auto | one | dedicated
  std::int64_t spin_us = -1;                  ///< polling before sleep; -1: 0 when threads outnumber cores, else 20
  bool pin = false;                           ///< pin each thread to a CPU of its own, in order
  std::uint32_t handler_timeout_ms = 10'000;  ///< a handler that takes longer ends the process; 0: it may take for ever

  std::uint32_t max_connections = 4096;
  std::uint32_t max_frame_bytes = 256 * 1024;  ///< of one request, header excluded
  std::uint32_t output_limit_bytes = 8 << 20;  ///< unread replies before a client is cut off
  std::uint32_t frame_timeout_ms = 30'000;     ///< from a frame's first byte to its last; also for a hello
  std::uint32_t shutdown_timeout_ms = 5000;    ///< from SIGTERM until the process is gone

  std::uint32_t batch_slabs = 16;
  std::uint32_t max_batch_bytes = 1 << 20;
  std::uint32_t seal_depth = 2;  ///< sealed batches awaiting commit before an open one waits for more records
  std::uint64_t segment_bytes = 64 << 20;
  std::uint32_t journal_inflight = 8;  ///< blocks in flight

  std::uint32_t cluster_node = 0;  ///< which member this is; 0: the node stands alone
  std::string cluster_name;        ///< the same on all members; names the cluster
  /// "1=10.0.0.1:7100 2=10.0.0.2:7100 …": where peers connect to each other. For the first start: a directory that has
  /// a log has its members from there.
  std::string cluster_members;
  std::string cluster_key;              ///< file with the secret that members know each other by
  std::string cluster_certificate;      ///< file with this member's, for TLS between members; empty: they talk in plain
  std::string cluster_certificate_key;  ///< file with its private key
  std::string cluster_authority;        ///< file with whoever signs the members' certificates
  /// This node is one of the first members of a new cluster: an empty data directory becomes its history's beginning.
  bool cluster_begin = false;
  /// An empty data directory waits until this node is added to a cluster that runs, and is sent its history.
  bool cluster_join = false;
  bool cluster_upgrade = false;     ///< members of another build are let in: one build replaces the other
  std::uint32_t election_ms = 150;  ///< without a leader, until a member stands for election: this to twice this
  std::uint32_t heartbeat_ms = 15;

  std::string actor_log;  ///< file for the lines of Context::log(); empty: they go nowhere

  std::uint64_t snapshot_every_bytes = 1 << 30;  ///< of journal between two snapshots; 0: only when asked
  std::uint32_t snapshots_kept = 2;
  std::uint64_t snapshot_quota_bytes = 64 << 20;   ///< for pages that change while one is taken
  std::uint64_t journal_kept_bytes = 16ULL << 30;  ///< of journal, beyond what the kept snapshots need
  std::uint64_t journal_kept_hours = 0;            ///< 0: of any age

  GenesisOptions genesis;
};

/// Reads a TOML file over `config`. Unknown keys, wrong types and values out of range are refused with file, line, the
/// key, and what it may be.
[[nodiscard]] Result<void> load_config(const std::string& path, NodeConfig& config);

/// As load_config, from text; `name` stands for the file in errors.
[[nodiscard]] Result<void> parse_config(std::string_view text, const std::string& name, NodeConfig& config);

/// Gives one key ("threads.executors"; it must be known) the value that `flag` has on the command line: `text` as it is
/// and whole, be it a word or a decimal number. Refuses one that is not what the key may be.
[[nodiscard]] Result<void> set_config(std::string_view key, const std::string& text, std::string_view flag,
                                      NodeConfig& config);

/// What no single key can be checked for: values that must fit each other. Errors name the keys.
[[nodiscard]] Result<void> validate(const NodeConfig& config);

/// The configuration as a TOML file with a comment on each key; parse_config() of it gives `config` back.
[[nodiscard]] std::string dump_config(const NodeConfig& config);

}  // namespace lockstep
