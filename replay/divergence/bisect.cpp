// SPDX-License-Identifier: Apache-2.0
#include "replay/divergence/bisect.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <map>

#include "journal/disk/posix_disk.hpp"
#include "replay/divergence/node_image.hpp"
#include "replay/divergence/store_finder.hpp"
#include "replay/divergence/store_watch.hpp"

namespace lockstep {
namespace {

using RecordPair = std::array<const EvidenceRecord*, 2>;

/// Finds the first batch in `range` in which the two nodes recorded different handler results, and returns the
/// invocations of that batch that differ.
std::map<InvocationId, RecordPair> differing_invocations(const Evidence& one, const Evidence& other, BatchRange range) {
  std::map<InvocationId, const EvidenceRecord*> of_one;
  for (const EvidenceRecord& record : one.records())
    if (record.is_invocation() && range.contains(record.batch())) of_one[record.info.id] = &record;
  std::map<InvocationId, RecordPair> found;
  for (const EvidenceRecord& record : other.records()) {
    const auto twin = range.contains(record.batch()) ? of_one.find(record.info.id) : of_one.end();
    if (twin == of_one.end() || twin->second->actor() != record.actor() || have_same_result(*twin->second, record))
      continue;
    if (std::exchange(range.last, record.batch()) != record.batch()) found.clear();
    found[record.info.id] = {twin->second, &record};
  }
  return found;
}

/// Chooses which node's journal to replay. Prefers a journal that starts before the divergence. In a tie, prefers the
/// journal that ends later.
const DataDirectory& directory_to_replay(const ReplicaPair& pair) {
  return *std::ranges::max_element(pair.directories, {}, [&](const DataDirectory& each) {
    return std::pair(each.first().batch <= pair.last_equal.batch, each.last().batch);
  });
}

bool names_a_field(const ValueDifferences& values) {
  return !values.empty() && values.front().kind == ValueDifference::Kind::field;
}

class Bisector {
 public:
  Bisector(const Application& application, ReplicaPair& pair, Bisection& found,
           const std::function<void(std::uint64_t)>& on_progress)
      : application_(application),
        pair_(pair),
        directory_(directory_to_replay(pair)),
        found_(found),
        on_progress_(on_progress),
        range_(pair.batches()) {}

  Result<void> run() {
    if (!is_covered()) LOCKSTEP_TRY(replace_missing_evidence());
    if (is_covered()) {
      LOCKSTEP_TRY(compare_invocations());
    } else {
      LOCKSTEP_TRY(compare_later_state());
    }
    if (!starts_equal_)
      undetermined(
          "could not determine whether the field names and values are exact: this replay already differs from both "
          "nodes at batch {}; repeat the command with the executable and environment of one of the nodes",
          pair_.last_equal.batch);
    return {};
  }

 private:
  [[nodiscard]] bool is_covered() const { return pair_.has_full_evidence(0) && pair_.has_full_evidence(1); }
  [[nodiscard]] const Evidence& evidence(std::size_t side) const { return pair_.evidence[side].value(); }
  /// Adds a note that tells the user what the search could not find out.
  template <class... Args>
  void undetermined(fmt::format_string<Args...> format, Args&&... args) {
    found_.undetermined.push_back(fmt::format(format, std::forward<Args>(args)...));
  }

  /// Replays from the last common snapshot to the last equal checkpoint.
  Result<void> start_replay() {
    replayer_.reset();
    replayer_ =
        LOCKSTEP_TRY(Replayer::open(directory_, application_, pair_.last_equal.batch, {.on_progress = on_progress_}));
    if (replayer_->start().batch > pair_.last_equal.batch)
      return fail(ErrorCode::incomplete,
                  fmt::format("the nodes already differ at batch {}, and neither directory has an earlier state on "
                              "which they agree; {} starts at {}; compare their snapshots with `state diff`",
                              found_.batches.last, directory_.path(), replayer_->start().text()));
    if (pair_.last_equal.batch == 0) return {};
    LOCKSTEP_TRY(replayer_->run_through(pair_.last_equal.batch));
    starts_equal_ = starts_equal_ && replayer_->hashes().root == pair_.last_equal.root;
    return {};
  }

  Result<void> replay_to_divergence() {
    LOCKSTEP_TRY(replayer_->run_through(found_.batches.last));
    for (std::size_t side = 0; side < 2; ++side)
      found_.sides[side].is_reproduced |= replayer_->hashes() == pair_.first_unequal[side];
    return {};
  }

  /// Recreates a node's missing log of what its handlers wrote and sent (its evidence), by replaying the batches in
  /// which the nodes diverged. The new log stands in for a node only if the replay reproduces that node's hashes.
  Result<void> replace_missing_evidence() {
    constexpr std::size_t replay_ring_bytes = 256U << 20U;
    LOCKSTEP_TRY(start_replay());
    EvidenceRecorder recorder(replayer_->execution().host(0), replay_ring_bytes, range_.after);
    LOCKSTEP_TRY(replay_to_divergence());
    for (std::size_t side = 0; side < 2; ++side) {
      if (!found_.sides[side].is_reproduced) continue;
      if (pair_.evidence[1 - side] && !pair_.has_full_evidence(1 - side))
        LOCKSTEP_TRY(replayer_->run_through(evidence(1 - side).header().last_batch));
      const RecordedEvidence ring = recorder.take(std::nullopt);
      pair_.evidence[side].emplace(0, "", std::span(&ring, 1));
    }
    return {};
  }

  void list_actors() {
    found_.actors = differing_actors(actor_hashes(directory_.manifest(), evidence(0), range_),
                                     actor_hashes(directory_.manifest(), evidence(1), range_));
  }

  Result<void> compare_invocations() {
    list_actors();
    LOCKSTEP_TRY(start_replay());
    const auto candidates = differing_invocations(evidence(0), evidence(1), range_);
    if (!candidates.empty()) LOCKSTEP_TRY(explain_first_of(candidates));
    LOCKSTEP_TRY(replay_to_divergence());
    if (candidates.empty()) {
      compare_checkpoint();
      if (!found_.differences.empty()) found_.cause = Bisection::Cause::memory;
    } else if (found_.differences.empty()) {
      LOCKSTEP_TRY(explain_large_invocation());
    }
    note_missing_stores();
    return {};
  }

  /// `candidates` are invocations whose records differ between the two nodes. Reports the differences of the one that
  /// runs first. Finding it takes a replay, because invocation IDs do not give the order between shards.
  Result<void> explain_first_of(const std::map<InvocationId, RecordPair>& candidates) {
    const auto choose = [&](const InvocationId& id, const Actor& actor, const Delivery& delivery) -> ValueDifferences* {
      if (!candidates.contains(id) || candidates.at(id)[0]->actor() != actor.address) return nullptr;
      explain(candidates.at(id), actor.arena->image());
      if (!delivery.is_outcome())
        found_.message = directory_.decoder().json(delivery.message_type, delivery.payload).value_or("");
      return found_.cause == Bisection::Cause::handler ? &found_.differences : &nothing_;
    };
    const RecordPair& records = candidates.begin()->second;
    LOCKSTEP_TRY(find_stores(*replayer_, records[0]->batch(), choose));
    if (found_.invocation) return {};
    undetermined(
        "could not determine which difference came first in batch {}: this replay and the nodes ran different handler "
        "calls, so the order between shards is unknown",
        records[0]->batch());
    explain(records, replayer_->image(records[0]->actor()));
    return {};
  }

  [[nodiscard]] std::array<NodeImage, 2> node_images(const Address& actor, std::span<const std::byte> image,
                                                     const InvocationId& before) const {
    const ActorType* const type = application_.actor(actor.type);
    const NodeImage::Replayed replayed{actor, image, type == nullptr ? 0 : type->arena_bytes, before};
    return {NodeImage(evidence(0), replayed, range_.after), NodeImage(evidence(1), replayed, range_.after)};
  }

  /// Compares the state of the two nodes before an invocation and, if that is equal, the results of the invocation.
  void explain(const RecordPair& records, std::span<const std::byte> image) {
    const Address actor = records[0]->actor();
    const InvocationInfo& info = found_.invocation.emplace(records[0]->info);
    found_.actor = directory_.name_of(actor);
    found_.message_type = directory_.decoder().name(info.message_type);
    found_.cause = Bisection::Cause::memory;
    found_.differences = differences_before(records, image);
    if (names_a_field(found_.differences)) return;

    found_.cause = Bisection::Cause::handler;
    auto nodes = node_images(actor, image, info.id);
    for (std::size_t side = 0; side < 2; ++side) nodes[side].load_new_bytes(*records[side]);
    found_.differences = compare_images(directory_, actor, {nodes[0].bytes(), nodes[1].bytes()});
    for (ValueDifference& output : compare_outputs(directory_, *records[0], *records[1]))
      found_.differences.push_back(std::move(output));
  }

  [[nodiscard]] ValueDifferences differences_before(const RecordPair& records, std::span<const std::byte> image) const {
    auto nodes = node_images(records[0]->actor(), image, records[0]->info.id);
    for (std::size_t side = 0; side < 2; ++side) {
      // Reconstruct this node's memory as it was before the invocation. The node recorded only the bytes that it
      // overwrote, so the replay supplies the remaining bytes. If the replay already differs from both nodes, bytes
      // that the other node recorded are more reliable than the replay's.
      if (!starts_equal_) nodes[side].load_old_bytes(*records[1 - side]);
      if (starts_equal_ && nodes[side].can_undo_later_writes())
        nodes[side].load_pages([](std::uint64_t) { return true; });
      // `flags` is nonzero if the handler wrote too much to record, or stopped the actor. The recorded old values may
      // then be incomplete, so use them only if the replay cannot supply the state before the invocation.
      if (!starts_equal_ || (records[0]->flags | records[1]->flags) == 0) nodes[side].load_old_bytes(*records[side]);
    }
    return compare_images(directory_, records[0]->actor(), {nodes[0].bytes(), nodes[1].bytes()});
  }

  /// Handles an invocation that wrote too much for the node to record. Finds the differing fields by comparing the
  /// state at the next checkpoint instead.
  Result<void> explain_large_invocation() {
    compare_checkpoint();
    if (found_.differences.empty()) return {};
    const InvocationId wanted = found_.invocation.value().id;
    LOCKSTEP_TRY(start_replay());
    return find_stores(*replayer_, wanted.batch, [&](const InvocationId& id, const Actor&, const Delivery&) {
      return id == wanted ? &found_.differences : nullptr;
    });
  }

  /// Finds the values in which one actor's state differs between the two nodes at the first differing checkpoint. The
  /// replay must have reached that checkpoint.
  void compare_checkpoint() {
    const auto actor = std::ranges::find_if(found_.actors, [&](const DifferingActor& each) {
      return each.state && (found_.actor.empty() || each.name == found_.actor);
    });
    if (actor != found_.actors.end()) {
      auto nodes = node_images(actor->address, replayer_->image(actor->address), {.batch = range_.last + 1});
      for (NodeImage& node : nodes)
        node.load_pages([&](std::uint64_t offset) { return nodes[0].page_hash(offset) != nodes[1].page_hash(offset); });
      found_.actor = actor->name;
      found_.differences = compare_images(directory_, actor->address, {nodes[0].bytes(), nodes[1].bytes()});
      found_.values_at_batch = range_.last;
      if (!nodes[0].can_undo_later_writes() || !nodes[1].can_undo_later_writes())
        undetermined(
            "could not determine whether the values shown are those of batch {}: some later writes could not be "
            "undone, so the values may include them",
            range_.last);
    }
    if (found_.actor.empty()) {
      undetermined(
          "could not determine which actor diverged: no actor that ran in batches {} to {} differs; the difference can "
          "be in another actor, in the sessions or in deferred messages",
          range_.after + 1, range_.last);
    } else if (found_.differences.empty()) {
      undetermined(
          "could not determine which field or message differs: the nodes recorded only a hash of the differing bytes");
    }
  }

  /// Fallback for when a node has no record of the diverging invocations. Compares the nodes at a later point: the
  /// newest checkpoint that both recordings cover, or else a snapshot that both nodes have.
  Result<void> compare_later_state() {
    for (std::size_t side = 0; side < 2; ++side) note_missing_evidence(side);
    if (!pair_.evidence[0] || !pair_.evidence[1]) {
      found_.actors = differing_actors_in_snapshots(found_.sides[0].path, found_.sides[1].path, range_.last)
                          .value_or(found_.actors);
      return {};
    }
    const auto end = LOCKSTEP_TRY(directory_.after_batch(
        std::min({evidence(0).header().last_batch, evidence(1).header().last_batch, directory_.last().batch})));
    const std::uint64_t checkpoint_seq = end.seq - end.seq % replayer_->genesis().checkpoint_interval;
    if (checkpoint_seq < directory_.first().seq) return {};
    range_ = {std::max(evidence(0).header().first_batch, evidence(1).header().first_batch) - 1,
              LOCKSTEP_TRY(directory_.at_seq(checkpoint_seq)).batch};
    if (range_.last <= range_.after || range_.last < found_.batches.last) return {};
    list_actors();
    LOCKSTEP_TRY(start_replay());
    LOCKSTEP_TRY(replayer_->run_through(range_.last));
    compare_checkpoint();
    return {};
  }

  /// Explains why the first differing handler call is unknown.
  void note_missing_evidence(std::size_t side) {
    if (pair_.has_full_evidence(side)) return;
    const std::string& path = found_.sides[side].path;
    if (!pair_.evidence[side])
      return undetermined(
          "could not determine which handler call and field diverged: {} has no log of its handlers' writes, and this "
          "replay does not reproduce its hashes; pass the bundle directory that the node saved when it diverged, or "
          "replay with the node's build and environment",
          path);
    undetermined(
        "could not determine which handler call diverged: {} logged its handlers' writes only for batches {} to {}; "
        "raise [cluster] evidence_bytes to keep a longer log",
        path, evidence(side).header().first_batch, evidence(side).header().last_batch);
  }

  /// Explains why no source line was found for the differing write.
  void note_missing_stores() {
    if (found_.cause == Bisection::Cause::memory)
      return undetermined(
          "could not determine what changed the memory: suspect faulty hardware, or a write through a stale pointer or "
          "by a query");
    const auto lacks_line = [](const ValueDifference& value) {
      return value.size != 0 && (value.stores.empty() || value.stores.back().file.empty());
    };
    const auto value = std::ranges::find_if(found_.differences, lacks_line);
    if (value == found_.differences.end()) return;
    if (!StoreWatch::is_supported)
      return undetermined(
          "could not determine the source line: run this command on x86-64, or use `replay gdb --watch`");
    const auto handler = reinterpret_cast<std::uintptr_t>(application_.actors().front().construct);
    if (!value->stores.empty() || Symbolizer().frames(handler).back().file.empty())
      return undetermined(
          "could not determine the source line: the actor code has no debug information; compile the same source with "
          "-g, do not strip the program, and repeat this command");
    undetermined(
        "could not determine the source line for {}: this replay did not write the value; repeat this command with the "
        "build and environment of the node that wrote it",
        value->name);
  }

  const Application& application_;
  ReplicaPair& pair_;
  const DataDirectory& directory_;
  Bisection& found_;
  const std::function<void(std::uint64_t)>& on_progress_;
  BatchRange range_;  // The batches in which the nodes' recorded handler results are compared.
  std::unique_ptr<Replayer> replayer_;
  bool starts_equal_ = true;  // True if the replay matches the nodes at their last equal checkpoint.
  // Always empty. It is given to find_stores() when there are no differing values whose writes need to be traced.
  ValueDifferences nothing_;
};

}  // namespace

Result<Bisection> bisect(const Application& application, const std::array<std::string, 2>& paths,
                         std::optional<RemoteBundle> remote, const std::function<void(std::uint64_t)>& on_progress) {
  PosixDisk disk;
  ReplicaPair pair = LOCKSTEP_TRY(open_replica_pair(disk, paths, std::move(remote)));
  Bisection found{.batches = pair.batches()};
  for (std::size_t side = 0; side < 2; ++side)
    found.sides[side] = {paths[side], pair.evidence[side] ? pair.evidence[side]->header().node : 0};
  if (found.batches.last == 0) return found;
  found.cause = Bisection::Cause::journal;
  if (pair.first_unequal[0].chain != pair.first_unequal[1].chain) return found;
  found.cause = Bisection::Cause::unknown;
  if (pair.evidence[0] && pair.evidence[1])
    found.hosts_differ_in = host_differences(pair.evidence[0]->host(), pair.evidence[1]->host());
  LOCKSTEP_TRY(Bisector(application, pair, found, on_progress).run());
  return found;
}

}  // namespace lockstep
