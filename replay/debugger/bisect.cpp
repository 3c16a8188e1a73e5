// SPDX-License-Identifier: Apache-2.0
#include "replay/debugger/bisect.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>
#include <map>
#include <nlohmann/json.hpp>
#include <set>
#include <utility>

#include "cluster/recovery/member_state.hpp"
#include "journal/disk/posix_disk.hpp"
#include "replay/core/evidence.hpp"
#include "replay/core/replayer.hpp"
#include "replay/debugger/hosted_difference.hpp"
#include "replay/debugger/invocation_record.hpp"
#include "replay/debugger/record_finder.hpp"
#include "replay/debugger/store_watch.hpp"

namespace lockstep {
namespace {

/// Reconstructs an actor's memory image as it was on one node, just before a given invocation. The starting point is
/// the image from a replay. The writes that the node recorded before the invocation are applied to it. load_pages() can
/// then add changes that no handler made, such as memory corruption. Not thread-safe.
class NodeImage {
 public:
  /// The starting point of the reconstruction: an actor's memory as a local replay computed it.
  struct Replayed {
    ShortAddress actor;
    std::span<const std::byte> image;
    std::uint64_t capacity_bytes;
    InvocationId before;  ///< The image includes the actor's invocations with smaller IDs.
  };

  /// Builds the actor's memory as one node had it. Copies `replayed.image`, and overwrites the copy with what the
  /// actor's handlers wrote on that node after batch `after_batch` and before invocation `replayed.before`. `evidence`
  /// is the node's log of those writes, and must outlive this object.
  NodeImage(const Evidence& evidence, const Replayed& replayed, std::uint64_t after_batch);

  /// Returns true if the node recorded every write that the actor made after the point that this image shows.
  /// load_pages() needs those writes to roll the node's saved pages back to that point.
  [[nodiscard]] bool can_undo_later_writes() const;
  /// Loads the memory pages that the node saved, to reveal changes that no handler made. The pages were saved later
  /// than this image, so the writes of the handlers in between are then undone. `is_wanted` selects pages by offset.
  void load_pages(const std::function<bool(std::uint64_t offset)>& is_wanted);
  /// Returns the newest hash that the node had computed for the page at a byte offset, or 0.
  [[nodiscard]] std::uint64_t page_hash(std::uint64_t offset) const;

  /// Undo or redo one invocation in this image. load_old_bytes() restores the bytes that the invocation overwrote, and
  /// load_new_bytes() stores the bytes that it wrote.
  void load_old_bytes(const EvidenceRecord& record);
  void load_new_bytes(const EvidenceRecord& record);

  [[nodiscard]] std::span<const std::byte> bytes() const { return image_; }

 private:
  void store(std::uint64_t offset, std::span<const std::byte> data);

  std::vector<std::byte> image_;
  std::uint64_t capacity_bytes_;
  std::vector<const EvidenceRecord*> later_;
  std::map<std::uint64_t, std::uint64_t> page_hashes_;
};

NodeImage::NodeImage(const Evidence& evidence, const Replayed& replayed, std::uint64_t after_batch)
    : image_(replayed.image.begin(), replayed.image.end()), capacity_bytes_(replayed.capacity_bytes) {
  image_.resize(std::max(image_.size(), unrecorded_prefix_bytes));
  std::vector<const EvidenceRecord*> earlier;
  for (const EvidenceRecord& record : evidence.records()) {
    if (record.actor() != replayed.actor || record.batch() <= after_batch) continue;
    const bool is_save = record.kind == EvidenceRecord::Kind::save;
    if (record.kind != EvidenceRecord::Kind::result && !is_save) continue;
    // A save has no ID in its batch. It follows the record of its handler.
    if (record.info.id >= replayed.before || (is_save && !later_.empty())) {
      later_.push_back(&record);
      continue;
    }
    for (const EvidencePart& part : record.parts())
      if (part.is_page_hash()) page_hashes_[part.offset()] = part.hash();
    if (record.flags != 0) {
      // The actor stopped or was compacted, or this record lacks some of the handler's writes. Discard the earlier
      // records, because applying them could put back bytes that this handler has since overwritten.
      earlier.clear();
    } else {
      earlier.push_back(&record);
    }
  }
  for (const EvidenceRecord* record : earlier) load_new_bytes(*record);
}

bool NodeImage::can_undo_later_writes() const {
  return std::ranges::all_of(later_, [](const EvidenceRecord* record) { return record->flags == 0; });
}

void NodeImage::load_pages(const std::function<bool(std::uint64_t)>& is_wanted) {
  const auto is_compaction = [](const EvidenceRecord* record) {
    return (record->flags & EvidenceRecord::compacted_actor) != 0;
  };
  if (std::ranges::any_of(later_, is_compaction)) return;  // The saved pages have another layout.
  std::set<std::uint64_t> loaded;
  // A page was saved after some later handlers had written to it. To recover its earlier contents, walk the records
  // from newest to oldest: load each page when it appears, then undo the writes of that record and the older ones.
  for (auto record = later_.rbegin(); record != later_.rend(); ++record) {
    for (const EvidencePart& part : (*record)->parts()) {
      if (part.kind() != EvidencePart::Kind::page || !is_wanted(part.offset())) continue;
      store(part.offset(), part.data());
      loaded.insert(part.offset() / page_bytes);
    }
    if (loaded.empty()) continue;
    for_each_written_unit(**record, [&](std::uint64_t offset, const ImageUnit& old, const ImageUnit&) {
      if (loaded.contains(offset / page_bytes)) store(offset, old);
    });
  }
}

std::uint64_t NodeImage::page_hash(std::uint64_t offset) const {
  return page_hashes_.contains(offset) ? page_hashes_.at(offset) : 0;
}

void NodeImage::load_old_bytes(const EvidenceRecord& record) {
  for_each_written_unit(record,
                        [&](std::uint64_t offset, const ImageUnit& old, const ImageUnit&) { store(offset, old); });
}

void NodeImage::load_new_bytes(const EvidenceRecord& record) {
  for_each_written_unit(record,
                        [&](std::uint64_t offset, const ImageUnit&, const ImageUnit& now) { store(offset, now); });
}

void NodeImage::store(std::uint64_t offset, std::span<const std::byte> data) {
  const std::uint64_t begin = std::max(offset, unrecorded_prefix_bytes);
  const std::uint64_t end = offset + data.size();
  if (begin >= end || end > capacity_bytes_) return;
  if (end > image_.size()) {
    image_.resize(end);
    reinterpret_cast<ArenaHeader*>(image_.data())->high_water_bytes = end;
  }
  std::memcpy(&image_[begin], &data[begin - offset], end - begin);
}

StoreFinder::Place place_of_value(const ValueDifference& value) {
  if (value.kind == ValueDifference::Kind::effect) return StoreFinder::Place::effect;
  if (value.kind == ValueDifference::Kind::invoke) return StoreFinder::Place::invoke;
  if (value.kind == ValueDifference::Kind::outcome) return StoreFinder::Place::failure;
  return StoreFinder::Place::arena;
}

/// Returns the first reply to request `seq` and its record. The record is null if `evidence` has no such reply.
std::pair<const EvidenceRecord*, std::span<const std::byte>> find_recorded_reply(const Evidence& evidence,
                                                                                 std::uint64_t seq) {
  for (const EvidenceRecord& record : evidence.records()) {
    if (!record.is_invocation() || record.info.cause_seq != seq || is_scheduled(record.info.kind)) continue;
    for (const auto effect : recorded_effects(record))
      if (head_of(effect).kind != EffectKind::send) return {&record, effect};
  }
  return {};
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

  /// Repeats the search from an earlier snapshot if it meets a damaged actor.
  Result<void> run() {
    const Bisection initial = found_;
    for (;;) {
      auto searched = search();
      if (searched || !replayer_) return searched;
      start_batch_ = LOCKSTEP_TRY(replayer_->open_before_damage(searched.error()))->start().batch;
      found_ = initial;
      range_ = pair_.batches();
      read_error_.reset();
    }
  }

 private:
  Result<void> search() {
    if (!is_covered()) LOCKSTEP_TRY(replace_missing_evidence());
    if (is_covered()) {
      LOCKSTEP_TRY(compare_invocations());
    } else {
      LOCKSTEP_TRY(compare_later_state());
    }
    if (read_error_) return std::unexpected(*read_error_);
    if (!starts_equal_)
      undetermined(
          "could not determine whether the field names and values are exact: this replay already differs from both "
          "nodes at batch {}; repeat the command with the executable and environment of one of the nodes",
          pair_.last_equal.batch);
    return {};
  }

  [[nodiscard]] bool is_covered() const { return pair_.has_full_evidence(0) && pair_.has_full_evidence(1); }
  [[nodiscard]] const Evidence& evidence(std::size_t side) const { return pair_.evidence[side].value(); }
  /// Adds a note that tells the user what the search could not find out.
  template <class... Args>
  void undetermined(fmt::format_string<Args...> format, Args&&... args) {
    found_.undetermined.push_back(fmt::format(format, std::forward<Args>(args)...));
  }

  /// Returns Replayer::image(). Handler observers need images too, so an error is kept for search() to return.
  std::span<const std::byte> replayed_image(const Address& actor) {
    const auto image = replayer_->image(actor);
    if (image) return *image;
    read_error_ = image.error();
    return {};
  }

  /// Replays from the last common snapshot to the last equal checkpoint.
  Result<void> start_replay() {
    replayer_.reset();
    replayer_ = LOCKSTEP_TRY(Replayer::open(directory_, application_, start_batch_, {.on_progress = on_progress_}));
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
    EvidenceRecorder recorder(replayer_->execution().host(0).get(), replay_ring_bytes, range_.after);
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
    const auto candidates = differing_handlers(evidence(0), evidence(1), range_);
    if (!candidates.empty()) LOCKSTEP_TRY(explain_first_of(candidates));
    LOCKSTEP_TRY(replay_to_divergence());
    if (candidates.empty()) {
      if (!explain_corrupt_reply()) compare_checkpoint();
      if (std::ranges::any_of(found_.actors, [this](const DifferingActor& actor) { return saves_differ(actor); })) {
        note_differing_save();
      } else if (!found_.differences.empty()) {
        found_.cause = Bisection::Cause::memory;
      }
    } else if (found_.differences.empty()) {
      LOCKSTEP_TRY(explain_large_invocation());
    }
    note_missing_stores();
    return {};
  }

  [[nodiscard]] bool saves_differ(const DifferingActor& actor) const {
    return !have_same_saves(evidence(0), evidence(1), actor.address, range_);
  }

  void note_differing_save() {
    has_differing_save_ = true;
    undetermined(
        "could not determine which change first differs: the nodes agree until a hosted object of {} is saved; let its "
        "checksum() cover the differing value, check its save(), or run `verify --matrix`",
        found_.actor);
  }

  /// Loads the actors that the nodes used in `batch`. A StoreFinder would single-step a load inside a handler.
  void load_actors_of(std::uint64_t batch) {
    const HostHandle host = replayer_->execution().host(0);
    for (std::size_t side = 0; side < 2; ++side)
      for (const EvidenceRecord& record : evidence(side).records())
        if (record.batch() == batch) static_cast<void>(host.find(address_of(record)));
  }

  /// Replays through `batch`, and finds the source lines of the differences. `is_wanted` is called before the first
  /// handler of each actor in a delivery, until it returns true. Returns StoreFinder::last_writer(). See
  /// store_watch.hpp for the side effects on the process.
  Result<InvocationId> find_stores(std::uint64_t batch, const std::function<bool(const Invocation&)>& is_wanted) {
    LOCKSTEP_TRY(replayer_->run_through(batch - 1));
    load_actors_of(batch);
    bool has_chosen = false;
    const StoreFinder finder(replayer_->execution().host(0), [&](const Invocation& invocation) {
      std::vector<StoreFinder::Range> ranges;
      if (has_chosen) return ranges;
      has_chosen = is_wanted(invocation);
      if (!has_chosen || found_.cause != Bisection::Cause::handler) return ranges;
      for (ValueDifference& value : found_.differences) {
        if (value.kind == ValueDifference::Kind::read) continue;
        ranges.push_back(
            {value.offset, value.size, &value.stores, place_of_value(value), found_.invocation.value().id});
      }
      return ranges;
    });
    LOCKSTEP_TRY(replayer_->run_through(batch));
    return finder.last_writer();
  }

  /// Reports the differences of the candidate that runs first. Finding it takes a replay, because invocation IDs do not
  /// give the order between shards.
  Result<void> explain_first_of(const std::map<InvocationId, DifferingHandler>& candidates) {
    const DifferingHandler* first = nullptr;
    const auto explain_if_candidate = [&](const Invocation& invocation) {
      const Delivery& delivery = invocation.delivery;
      const auto candidate = candidates.find(invocation.info.id);
      if (candidate == candidates.end() || candidate->second.start().actor() != ShortAddress(delivery.target))
        return false;
      first = &candidate->second;
      if (!delivery.is_outcome())
        found_.message = directory_.decoder().json(delivery.message_type, delivery.payload).value_or("");
      if (request_of(delivery)) name_request(delivery.cause_seq);
      explain(*first, invocation.actor.arena->image());
      return true;
    };
    const std::uint64_t batch = candidates.begin()->first.batch;
    const InvocationId writer = LOCKSTEP_TRY(find_stores(batch, explain_if_candidate));
    if (first != nullptr) {
      // The evidence does not say which of an actor's handlers in a transaction made a write.
      for (const EvidenceRecord* const start : first->starts_of_actor)
        if (start->info.id == writer && start->kind == EvidenceRecord::Kind::invoke) name_invocation(*start);
      return {};
    }
    undetermined(
        "could not determine which difference came first in batch {}: this replay and the nodes ran different handler "
        "calls, so the order between shards is unknown",
        batch);
    const DifferingHandler& any = candidates.begin()->second;
    if (!is_scheduled(any.start().info.kind)) name_request(any.start().info.cause_seq);
    // Copy the image, because explain() reads other actors.
    const auto image = LOCKSTEP_TRY(replayer_->image(address_of(any.start())));
    explain(any, std::vector(image.begin(), image.end()));
    return {};
  }

  [[nodiscard]] Address address_of(const EvidenceRecord& record) const {
    const Address address = evidence(0).address_of(record.actor());
    return address.string_key.empty() ? evidence(1).address_of(record.actor()) : address;
  }

  void name_invocation(const EvidenceRecord& record) {
    found_.invocation = record.info;
    found_.string_key = address_of(record).string_key;
    found_.actor = directory_.name_of(address_of(record));
    found_.message_type = directory_.decoder().name(record.info.message_type);
    if (record.kind == EvidenceRecord::Kind::invoke) found_.message = invoked_message_json(directory_, record);
  }

  /// A request from before the snapshot of a bundle is not in its journal, but may be in the evidence.
  void name_request(std::uint64_t seq) {
    const auto name = [&](std::uint32_t type, const Address& actor) {
      found_.request = Bisection::Request{seq, directory_.decoder().name(type), directory_.name_of(actor)};
    };
    for (const EvidenceRecord& record : evidence(0).records()) {
      if (record.is_invocation() && record.info.kind == InvocationKind::request && record.info.cause_seq == seq)
        return name(record.info.message_type, address_of(record));
    }
    found_.request = Bisection::Request{seq};
    if (seq <= directory_.first().seq) return;
    RecordFinder journal(directory_);
    if (const auto record = journal.find(seq)) name(record->header->message_type, record_target(*record->header));
  }

  /// Reports a stored reply that did not match its checksum. Returns false if there is none.
  bool explain_corrupt_reply() {
    // A snapshot checks the replies after its checkpoint, so its finding changes the next one.
    const BatchRange batches{std::max<std::uint64_t>(range_.after, 1) - 1, range_.last};
    for (std::size_t side = 0; side < 2; ++side) {
      for (const EvidenceRecord& record : evidence(side).records()) {
        if (record.kind != EvidenceRecord::Kind::corrupt_reply || !batches.contains(record.batch())) continue;
        name_request(record.info.cause_seq);
        const auto [sender, intact] = find_recorded_reply(evidence(1 - side), record.info.cause_seq);
        found_.actor = sender != nullptr ? directory_.name_of(address_of(*sender)) : found_.request.value().actor;
        ValueDifference reply{ValueDifference::Kind::effect, "stored reply", {}};
        for (const auto effect : recorded_effects(record))
          reply.values[side] = recorded_effect_text(directory_, effect);
        reply.values[1 - side] =
            sender != nullptr ? recorded_effect_text(directory_, intact) : "intact, and older than the evidence";
        found_.differences = {reply};
        return true;
      }
    }
    return false;
  }

  [[nodiscard]] std::array<NodeImage, 2> node_images(const Address& actor, std::span<const std::byte> image,
                                                     const InvocationId& before, std::uint64_t after_batch) const {
    const ActorType* const type = application_.actor(actor.type);
    const NodeImage::Replayed replayed{actor, image, type == nullptr ? 0 : type->arena_bytes, before};
    return {NodeImage(evidence(0), replayed, after_batch), NodeImage(evidence(1), replayed, after_batch)};
  }

  /// Compares the state of the two nodes before an invocation and, if that is equal, the results of the invocation.
  void explain(const DifferingHandler& handler, std::span<const std::byte> image) {
    name_invocation(handler.start());
    found_.cause = Bisection::Cause::memory;
    found_.differences = differences_before(*handler.starts_of_actor.front(), handler.results, image);
    if (names_a_field(found_.differences)) return;
    for (const EvidenceRecord* const read : handler.reads_of_others) {
      const std::span<const std::byte> other = replayed_image(address_of(*read));
      if (other.empty()) continue;
      found_.differences = differences_before(*read, {&absent_record, &absent_record}, other);
      if (!names_a_field(found_.differences)) continue;
      found_.actor = directory_.name_of(address_of(*read));
      return;
    }

    found_.cause = Bisection::Cause::handler;
    found_.differences.clear();
    if (handler.have_both_committed) add_state_differences(handler, image);
    add(compare_accesses(directory_, handler));
    add(compare_outputs(directory_, *handler.sides[0].end, *handler.sides[1].end));
    // Timers and calls also change bytes that belong to no field.
    if (found_.differences.size() > 1 && found_.differences.front().kind == ValueDifference::Kind::bytes)
      found_.differences.erase(found_.differences.begin());
    if (found_.differences.empty() && !handler.saves[0].empty()) add_save_differences(handler, image);
  }

  /// Compares the saves that follow a handler with equal results. Adds nothing if they were too large to record.
  void add_save_differences(const DifferingHandler& handler, std::span<const std::byte> image) {
    const auto is_partial = [](const EvidenceRecord* record) {
      return find_part(*record, EvidencePart::Kind::omitted_writes) != nullptr;
    };
    if (std::ranges::any_of(handler.results, is_partial)) return;
    note_differing_save();
    const Address actor = address_of(handler.start());
    auto nodes = node_images(actor, image, handler.starts_of_actor.front()->info.id, range_.after);
    ValueDifference outcome{ValueDifference::Kind::outcome, "save", {"succeeded", "succeeded"}};
    bool is_complete = true;
    for (std::size_t side = 0; side < 2; ++side) {
      nodes[side].load_new_bytes(*handler.results[side]);
      for (const EvidenceRecord* const save : handler.saves[side]) {
        nodes[side].load_new_bytes(*save);
        is_complete = is_complete && !is_partial(save);
        if (save->trap != TrapKind::none) outcome.values[side] = fmt::format("trapped ({})", trap_name(save->trap));
      }
    }
    if (outcome.values[0] != outcome.values[1]) return add({outcome});
    if (is_complete) add(compare_images(directory_, actor, {nodes[0].bytes(), nodes[1].bytes()}));
  }

  /// Compares the fields of an actor. Shows the first differing change of a hosted object in place of its log.
  [[nodiscard]] ValueDifferences compare_nodes(const Address& actor, const std::array<NodeImage, 2>& nodes) const {
    const ImagePair images{nodes[0].bytes(), nodes[1].bytes()};
    ValueDifferences values = compare_images(directory_, actor, images);
    const ActorType* const type = application_.actor(actor.type);
    if (type == nullptr) return values;
    const ValueDifferences changes = compare_changes(directory_, *type, actor, images);
    if (changes.empty()) return values;
    std::erase_if(values, [](const ValueDifference& value) {
      return value.kind == ValueDifference::Kind::bytes || value.name.contains(StateType::change_log_field);
    });
    // A StoreWatch has room for the six fields of compare_images(), a timer and a stop.
    if (values.size() + 2 == StoreWatch::max_ranges) values.pop_back();
    values.insert(values.begin(), changes.front());
    return values;
  }

  void add(const ValueDifferences& values) { found_.differences.append_range(values); }

  void add_state_differences(const DifferingHandler& handler, std::span<const std::byte> image) {
    const Address actor = address_of(handler.start());
    const auto images_after = [&](std::uint64_t after_batch) {
      auto nodes = node_images(actor, image, handler.starts_of_actor.front()->info.id, after_batch);
      for (std::size_t side = 0; side < 2; ++side) nodes[side].load_new_bytes(*handler.results[side]);
      return nodes;
    };
    auto nodes = images_after(range_.after);
    add(compare_nodes(actor, nodes));
    if (found_.differences.empty() && nodes[0].bytes().size() != nodes[1].bytes().size()) {
      const auto size = [&](std::size_t side) { return fmt::format("{} bytes", nodes[side].bytes().size()); };
      found_.differences.push_back({ValueDifference::Kind::bytes,
                                    "arena size of " + found_.actor,
                                    {size(0), size(1)},
                                    offsetof(ArenaHeader, high_water_bytes),
                                    sizeof(ArenaHeader::high_water_bytes)});
    }
    // The writes of earlier handlers would bring back the timers that have fired since.
    nodes = images_after(UINT64_MAX);
    const auto& replayed = frame_at<ActorHeader>(nodes[0].bytes().subspan(sizeof(ArenaHeader)));
    add(compare_timers(directory_, {nodes[0].bytes(), nodes[1].bytes()},
                       {handler.headers[0].value_or(replayed), handler.headers[1].value_or(replayed)}));
    add(compare_stops(handler.results));
  }

  /// Compares the actor of `start` just before that record. `records` are its results in the same delivery.
  [[nodiscard]] ValueDifferences differences_before(const EvidenceRecord& start, const RecordPair& records,
                                                    std::span<const std::byte> image) const {
    auto nodes = node_images(address_of(start), image, start.info.id, range_.after);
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
    return compare_images(directory_, address_of(start), {nodes[0].bytes(), nodes[1].bytes()});
  }

  /// Handles an invocation that wrote too much for the node to record. Finds the differing fields by comparing the
  /// state at the next checkpoint instead.
  Result<void> explain_large_invocation() {
    compare_checkpoint();
    if (found_.differences.empty()) return {};
    const InvocationId wanted = found_.invocation.value().id;
    LOCKSTEP_TRY(start_replay());
    LOCKSTEP_TRY(find_stores(wanted.batch, [&](const Invocation& invocation) { return invocation.info.id == wanted; }));
    return {};
  }

  /// Finds the values in which one actor's state differs between the two nodes at the first differing checkpoint. The
  /// replay must have reached that checkpoint.
  void compare_checkpoint() {
    const auto actor = std::ranges::find_if(found_.actors, [&](const DifferingActor& each) {
      return each.state && (found_.actor.empty() || each.name == found_.actor);
    });
    if (actor != found_.actors.end()) {
      auto nodes =
          node_images(actor->address, replayed_image(actor->address), {.batch = range_.last + 1}, range_.after);
      for (NodeImage& node : nodes)
        node.load_pages([&](std::uint64_t offset) { return nodes[0].page_hash(offset) != nodes[1].page_hash(offset); });
      found_.actor = actor->name;
      found_.differences = compare_nodes(actor->address, nodes);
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
    if (has_differing_save_) return;
    if (found_.cause == Bisection::Cause::memory)
      return undetermined(
          "could not determine what changed the memory: suspect faulty hardware, or a write through a stale pointer or "
          "by a query");
    // A replay that fails cannot show the output of the node that succeeded.
    const bool has_failed = std::ranges::any_of(found_.differences, [](const ValueDifference& value) {
      return value.kind == ValueDifference::Kind::outcome && !value.stores.empty();
    });
    const auto lacks_line = [&](const ValueDifference& value) {
      if (has_failed && value.stores.empty()) return false;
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
  std::optional<Error> read_error_;
  std::uint64_t start_batch_ = pair_.last_equal.batch;
  bool has_differing_save_ = false;
  bool starts_equal_ = true;  // True if the replay matches the nodes at their last equal checkpoint.
};

nlohmann::json value_difference_json(const ValueDifference& value) {
  constexpr std::array kinds{"field", "bytes", "effect", "outcome", "timer", "stop", "invoke", "read", "change"};
  nlohmann::json stores = nlohmann::json::array();
  for (const SourceFrame& frame : value.stores)
    stores.push_back({{"function", frame.function}, {"file", frame.file}, {"line", frame.line}});
  nlohmann::json out{{"kind", kinds.at(static_cast<std::size_t>(value.kind))},
                     {"name", value.name},
                     {"a", value.values[0]},
                     {"b", value.values[1]},
                     {"stores", std::move(stores)}};
  if (value.at_batch != 0) out["at_batch"] = value.at_batch;
  if (value.writer.is_valid()) out["writer"] = value.writer.text();
  return out;
}

nlohmann::json bisection_side_json(const Bisection::Side& side) {
  nlohmann::json out = {{"path", side.path}, {"node", side.node}, {"reproduced", side.is_reproduced}};
  if (!side.rebuild.empty()) out["rebuild"] = side.rebuild;
  return out;
}

}  // namespace

Result<Bisection> bisect(const Application& application, const std::array<std::string, 2>& paths,
                         Result<ReplicaPair> opened, const std::function<void(std::uint64_t)>& on_progress) {
  PosixDisk disk;
  Bisection found{.batches = opened ? opened->batches() : BatchRange{}};
  // A member whose rebuild differs stops at once, perhaps before its first checkpoint.
  if (opened ? found.batches.last == 0 : opened.error().code == ErrorCode::incomplete) {
    for (std::size_t side = 0; side < 2; ++side) {
      found.sides[side].path = paths[side];
      const cluster::MemberState member = LOCKSTEP_TRY(cluster::read_member_state(disk, paths[side]));
      if (!member.fence || !member.fence->is_in_rebuild) continue;
      found.sides[side].rebuild = member.details;
      found.cause = Bisection::Cause::rebuild;
    }
    if (opened || found.cause == Bisection::Cause::rebuild) return found;
  }
  ReplicaPair pair = LOCKSTEP_TRY(std::move(opened));
  for (std::size_t side = 0; side < 2; ++side)
    found.sides[side] = {paths[side], pair.evidence[side] ? pair.evidence[side]->header().node : 0};
  found.cause = Bisection::Cause::journal;
  if (pair.first_unequal[0].chain != pair.first_unequal[1].chain) return found;
  found.cause = Bisection::Cause::unknown;
  if (pair.evidence[0] && pair.evidence[1])
    found.hosts_differ_in = host_differences(pair.evidence[0]->host(), pair.evidence[1]->host());
  for (DataDirectory& each : pair.directories) {
    const auto last_equal = each.after_batch(pair.last_equal.batch);
    if (last_equal) each = each.replayable_at(*last_equal).value_or(each);
  }
  LOCKSTEP_TRY(Bisector(application, pair, found, on_progress).run());
  explain_hosted_objects(application, directory_to_replay(pair), found);
  return found;
}

void to_json(nlohmann::json& out, const Bisection& found) {
  constexpr std::array causes{"none", "journal", "handler", "memory", "unknown", "rebuild"};
  out = {{"schema", "lockstep.replay.bisect/1"},     {"cause", causes.at(static_cast<std::size_t>(found.cause))},
         {"a", bisection_side_json(found.sides[0])}, {"b", bisection_side_json(found.sides[1])},
         {"last_equal_batch", found.batches.after},  {"actors", found.actors},
         {"differences", nlohmann::json::array()},   {"hosts_differ_in", found.hosts_differ_in},
         {"undetermined", found.undetermined}};
  if (found.batches.last != 0) out["first_different_batch"] = found.batches.last;
  if (found.values_at_batch != 0) out["values_at_batch"] = found.values_at_batch;
  if (!found.actor.empty()) out["actor"] = found.actor;
  if (found.invocation)
    out["invocation"] = {{"id", found.invocation->id.text()},
                         {"kind", invocation_kind_name(found.invocation->kind)},
                         {"seq", found.invocation->cause_seq},
                         {"type", found.message_type},
                         {"message", found.message}};
  if (found.request)
    out["request"] = {{"seq", found.request->seq}, {"type", found.request->type}, {"actor", found.request->actor}};
  for (const ValueDifference& value : found.differences) out["differences"].push_back(value_difference_json(value));
}

}  // namespace lockstep
