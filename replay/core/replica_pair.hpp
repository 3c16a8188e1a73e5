// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Opens the inputs of bisect(): the data directories or divergence bundles (bundle.hpp) of two nodes. Finds the two
/// checkpoints between which the nodes diverged. Blocking and read-only.

#include <array>
#include <optional>
#include <string>
#include <vector>

#include "replay/core/data_directory.hpp"
#include "replay/core/evidence.hpp"
#include "replay/core/hash_compare.hpp"
#include "runtime/core/checkpoint.hpp"

namespace lockstep {

/// The diagnostic data downloaded from a remote member to investigate a divergence: its state hashes and its record of
/// recent handler calls (`evidence`). The journal is not downloaded, because the local copy is replayed instead.
struct RemoteBundle {
  HashResponse hashes;
  Evidence evidence;
};

struct ReplicaPair {
  /// The data directories of the two replicas, or only of the first if the second replica is remote.
  std::vector<DataDirectory> directories = {};
  Checkpoint last_equal = {};                    ///< Its batch is 0 if no checkpoint is equal.
  std::array<Checkpoint, 2> first_unequal = {};  ///< Their batch is 0 if all common checkpoints are equal.
  std::array<std::optional<Evidence>, 2> evidence = {};

  [[nodiscard]] BatchRange batches() const { return {last_equal.batch, first_unequal[0].batch}; }
  [[nodiscard]] bool has_full_evidence(std::size_t side) const {
    return evidence[side] && batches().is_covered_by(*evidence[side]);
  }
};

/// Finds the first checkpoint at which the hashes of two nodes differ. If `remote` is given, it supplies the second
/// node's data, `directories` has one element, and `remote_name` is its name in errors. Fails if the nodes belong to
/// different clusters, or if their hashes cannot be compared.
[[nodiscard]] Result<ReplicaPair> open_replica_pair(std::vector<DataDirectory> directories,
                                                    std::optional<RemoteBundle> remote = {},
                                                    const std::string& remote_name = {});

}  // namespace lockstep
