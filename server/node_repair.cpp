// SPDX-License-Identifier: Apache-2.0
// A Node whose journal has lost batches, and that is a cluster's member: nothing of it runs but what has the other
// members mend the journal. Then it is opened anew.
#include <algorithm>
#include <nlohmann/json.hpp>

#include "base/json_text.hpp"
#include "base/log.hpp"
#include "journal/repair/repair.hpp"
#include "journal/snapshot/snapshots.hpp"
#include "server/node_parts.hpp"

namespace lockstep {

/// What the history began with, for the peers to compare: its first batch has it, and each snapshot. Where none of them
/// can be read, the configuration says it, from which it came.
void Node::Parts::look_at_corrupt() {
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

/// Seals, marks and headers follow from what is beside them.
Result<Recovered> Node::Parts::repair_without_peers(Recovered recovered) {
  if (std::ranges::all_of(recovered.gaps, &Gap::lacks_batches)) return recovered;
  {
    const Recovered let_go = std::move(recovered);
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
  const cluster::RepairProgress mended = repair()->progress();
  const std::uint64_t missing = mended.last < mended.first ? 0 : mended.last - mended.first + 1;
  return {{Sample::Kind::gauge,
           "lockstep_repairing",
           "Holes of a damaged journal that are being mended from the other members; meanwhile the node serves nobody.",
           static_cast<double>(mended.gaps),
           {}},
          {Sample::Kind::gauge,
           "lockstep_repair_missing_batches",
           "Batches of the hole under way that are still to be fetched.",
           static_cast<double>(missing - std::min(missing, mended.fetched)),
           {}}};
}

std::string Node::Parts::repair_status() const {
  const cluster::RepairProgress mended = repair()->progress();
  const nlohmann::json repairing{{"gaps", mended.gaps},
                                 {"first_batch", mended.first},
                                 {"last_batch", mended.last},
                                 {"fetched_batches", mended.fetched},
                                 {"doing", mended.doing}};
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
                        {"stamps", false},
                        {"repairing", repairing}}}};
  if (failed()) page["failure"] = failure().message;
  return json_text(page);
}

}  // namespace lockstep
