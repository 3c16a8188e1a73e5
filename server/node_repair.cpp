// SPDX-License-Identifier: Apache-2.0
// Repair mode, for a member whose journal has gaps. The node fetches the missing batches from peers and is then
// reopened.
#include <algorithm>
#include <nlohmann/json.hpp>

#include "base/json_text.hpp"
#include "base/log.hpp"
#include "journal/repair/repair.hpp"
#include "journal/snapshot/snapshots.hpp"
#include "server/node_parts.hpp"

namespace lockstep {

/// Finds the genesis for the peer handshake. Tries the first batch, then the snapshots, then the configuration.
void Node::Parts::load_genesis_for_repair() {
  Disk& disk = reactors[0]->disk();
  genesis = first_genesis();
  if (const auto begun = read_genesis(disk, config.data); begun && *begun) {
    genesis = **begun;
    return;
  }
  for (const std::uint64_t index : list_snapshots(disk, config.data).value_or(std::vector<std::uint64_t>())) {
    const auto snapshot = SnapshotReader::open(disk, config.data + "/" + snapshot_name(index));
    if (!snapshot) continue;
    if (const auto begun = decode_genesis(snapshot->genesis())) {
      genesis = *begun;
      return;
    }
  }
}

/// Rebuilds corrupt seals, marks and headers from the adjacent blocks.
Result<Recovered> Node::Parts::repair_without_peers(Recovered recovered) {
  if (std::ranges::all_of(recovered.gaps, &Gap::lacks_batches)) return recovered;
  {
    const Recovered released = std::move(recovered);
  }
  const auto report = LOCKSTEP_TRY(repair_journal(reactors[0]->disk(), config.data, false));
  for (const std::string& done : report.done) log(LogLevel::warning, "journal", "{}/{}", config.data, done);
  return recover_journal();
}

Result<void> Node::Parts::open_repair(Recovered&& recovered) {
  identity = recovered.hard_state.value();
  io::Network* const peers = reactors[0]->peers();
  auto begun = member->repair(config, peers == nullptr ? reactors[0]->network() : *peers, reactors[0]->disk(),
                              std::move(recovered), peer_hello());
  if (!begun) return begun;
  runners.push_back(std::make_unique<Runner>(RunnerOptions{.name = "repair"}, clock, reactors[0].get(),
                                             std::vector<Agent*>{repair()}));
  return open_admin();
}

Result<void> Node::Parts::stop_repair() {
  runners[0]->request_stop();
  runners[0]->join();
  return failed() ? std::unexpected(failure()) : Result<void>{};
}

std::vector<Sample> Node::Parts::repair_samples() const {
  const cluster::RepairProgress repair_progress = repair()->progress();
  const std::uint64_t missing =
      repair_progress.last < repair_progress.first ? 0 : repair_progress.last - repair_progress.first + 1;
  return {{Sample::Kind::gauge,
           "lockstep_repairing",
           "Journal gaps being repaired from peers. The node serves no clients during repair.",
           static_cast<double>(repair_progress.gaps),
           {}},
          {Sample::Kind::gauge,
           "lockstep_repair_missing_batches",
           "Batches still to be fetched for the current gap.",
           static_cast<double>(missing - std::min(missing, repair_progress.fetched)),
           {}}};
}

std::string Node::Parts::repair_status() const {
  const cluster::RepairProgress repair_progress = repair()->progress();
  const nlohmann::json repairing{{"gaps", repair_progress.gaps},
                                 {"first_batch", repair_progress.first},
                                 {"last_batch", repair_progress.last},
                                 {"fetched_batches", repair_progress.fetched},
                                 {"activity", repair_progress.doing}};
  nlohmann::json page{{"schema", "lockstep.status/1"},
                      {"data", config.data},
                      {"replica", identity.replica_id},
                      {"incarnation", identity.incarnation},
                      {"io", reactors[0]->backend()},
                      {"failed", failed()},
                      {"cluster",
                       {{"node", config.cluster_node},
                        {"name", config.cluster_name},
                        {"peers", member->endpoint().text()},
                        {"role", "repairing"},
                        {"term", identity.term},
                        {"leader", 0},
                        {"accepts_requests", false},
                        {"repairing", repairing}}}};
  if (failed()) page["failure"] = failure().message;
  return json_text(page);
}

}  // namespace lockstep
