// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Finds the actors whose state or output differs between two nodes. Compares recorded hashes and runs no actor code.
/// Blocking and read-only.

#include <map>
#include <nlohmann/json_fwd.hpp>
#include <string>
#include <vector>

#include "replay/core/data_directory.hpp"
#include "replay/core/evidence.hpp"

namespace lockstep {

struct ActorHash {
  Address address = {};
  std::uint64_t state = 0;    ///< 0 if the actor was not hashed, or has stopped.
  std::uint64_t effects = 0;  ///< Hash of all replies, messages and traps. 0 if the actor did not run.
};
/// Maps a name such as `bank.Branch/3` to the actor's hashes.
using ActorHashes = std::map<std::string, ActorHash>;

/// Returns the hashes of each actor that ran in `range`, taken from a node's record of handler results (`evidence`).
/// The range must end at a checkpoint, and the state hashes describe the state at that checkpoint.
[[nodiscard]] ActorHashes actor_hashes(const Manifest& manifest, const Evidence& evidence, const BatchRange& range);
/// Like actor_hashes(), but reads the evidence file of a divergence bundle or a data directory.
/// Fails with `incomplete` if no such file covers the range.
[[nodiscard]] Result<ActorHashes> read_actor_hashes(const std::string& directory, const BatchRange& range);

/// These functions encode and decode the response to GET /hash/actors. The response omits each actor's Address.
[[nodiscard]] std::string encode_actor_hashes(const Result<ActorHashes>& hashes);
[[nodiscard]] Result<ActorHashes> decode_actor_hashes(const std::string& body);

struct DifferingActor {
  std::string name;
  Address address;
  bool state = false;
  bool effects = false;
};
void to_json(nlohmann::json& out, const DifferingActor& actor);
/// Returns text such as "bank.Branch/3 (state), bank.Branch/4 (effects)", with at most ten actors.
[[nodiscard]] std::string summarize_actors(const std::vector<DifferingActor>& actors);

[[nodiscard]] std::vector<DifferingActor> differing_actors(const ActorHashes& one, ActorHashes other);
/// Finds the first snapshot at or after `batch` that both directories have, and returns the actors that differ in it.
/// Fails with `incomplete` if there is no such snapshot.
[[nodiscard]] Result<std::vector<DifferingActor>> differing_actors_in_snapshots(const std::string& one,
                                                                                const std::string& other,
                                                                                std::uint64_t batch);

}  // namespace lockstep
