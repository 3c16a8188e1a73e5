// SPDX-License-Identifier: Apache-2.0
#include "replay/debugger/bisect.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>
#include <map>
#include <nlohmann/json.hpp>
#include <set>
#include <utility>

#include "journal/disk/posix_disk.hpp"
#include "lockstep/state_view.hpp"
#include "replay/core/evidence.hpp"
#include "replay/core/replayer.hpp"
#include "replay/debugger/store_watch.hpp"

namespace lockstep {
namespace {

using ImagePair = std::array<std::span<const std::byte>, 2>;
constexpr std::uint64_t max_compared_fields = 6;

std::optional<std::uint64_t> first_unequal_byte(const ImagePair& images) {
  const std::uint64_t end = std::min(images[0].size(), images[1].size());
  for (std::uint64_t at = unrecorded_prefix_bytes; at < end; at += page_bytes) {
    if (std::memcmp(&images[0][at], &images[1][at], std::min(page_bytes, end - at)) == 0) continue;
    while (images[0][at] == images[1][at]) ++at;
    return at;
  }
  return std::nullopt;
}

ValueDifference describe_field(const std::string& actor, const StateDifference& field, const ImagePair& images) {
  const auto text = [](const std::optional<StateView>& side) { return side ? side->text(8) : "absent"; };
  const StateView& value = field.left ? *field.left : field.right.value();
  ValueDifference found{ValueDifference::Kind::field,
                        actor + "." + field.path,
                        {text(field.left), text(field.right)},
                        value.offset(),
                        value.type().bytes};
  if (field.left && field.right && value.type().is_string()) {  // Find the first differing character.
    const auto left = value.as<std::string_view>();
    const auto right = field.right->as<std::string_view>();
    const auto [in_left, in_right] = std::ranges::mismatch(left, right);
    if (in_left == left.end() || left.size() != right.size()) return found;
    found.offset = static_cast<std::uint64_t>(reinterpret_cast<const std::byte*>(&*in_left) - images[0].data());
    found.size = 1;
  }
  return found;
}

std::string owner_of_byte(const StateDescriptor& descriptor, const ImagePair& images, std::uint64_t offset) {
  std::string owner;
  for (const auto image : images) {
    try {
      if (const auto location = StateView(descriptor, image).locate(offset)) return "the storage of " + location->path;
      owner = "timers, calls or free memory";
    } catch (const StateError& error) {
      if (owner.empty()) owner = error.what();
    }
  }
  return owner;
}

const EffectHeader& head_of(std::span<const std::byte> effect) {
  return *reinterpret_cast<const EffectHeader*>(effect.data());
}

std::string recorded_effect_text(const DataDirectory& directory, std::span<const std::byte> effect) {
  if (effect.empty()) return "absent";
  const EffectHeader& head = head_of(effect);
  const auto body = effect.subspan(sizeof head).first(std::min<std::size_t>(head.length, effect.size() - sizeof head));
  const auto key = body.first(std::min<std::size_t>(head.key_units * 16U, body.size()));
  const std::string target =
      head.target_type == 0 ? "the client"
                            : directory.name_of({head.target_type, 0, head.target_key, StringKey::from_stored(key)});
  const auto data = body.subspan(key.size());
  const std::vector<std::byte> aligned(data.begin(), data.end());
  const std::uint32_t type = head.role == MessageRole::outcome ? head.answer.type : head.message_type;
  return fmt::format("{} {} to {}", directory.decoder().name(type),
                     directory.decoder().json(type, aligned).value_or(fmt::format("({} bytes)", head.length)), target);
}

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

using ImageUnit = std::array<std::byte, 16>;

/// Calls visit(offset, old, now) for each 16 bytes that an invocation wrote.
template <class Visit>
void for_each_written_unit(const EvidenceRecord& record, Visit visit) {
  for_each_write(record, [&](std::uint64_t offset, const std::byte* old, std::span<const std::byte> now) {
    for (std::size_t at = 0; at < now.size(); at += sizeof(ImageUnit))
      visit(offset + at, old == nullptr ? ImageUnit{} : *reinterpret_cast<const ImageUnit*>(old + at),
            *reinterpret_cast<const ImageUnit*>(&now[at]));
  });
}

auto changed_units(const EvidenceRecord& record) {
  std::map<std::uint64_t, std::pair<ImageUnit, ImageUnit>> units;
  for_each_written_unit(
      record, [&](std::uint64_t offset, const ImageUnit& old, const ImageUnit& now) { units[offset] = {old, now}; });
  std::erase_if(units, [](const auto& unit) { return unit.second.first == unit.second.second; });
  return units;
}

std::uint64_t hash_other_parts(const EvidenceRecord& record) {
  std::uint64_t hash = 0;
  for (const EvidencePart& part : record.parts())
    if (part.kind() > EvidencePart::Kind::effect && part.kind() != EvidencePart::Kind::input_hash)
      hash = xxh3_64(part.data(), hash);
  for (const auto effect : recorded_effects(record)) hash = xxh3_64(effect, hash);
  return hash;
}

/// Returns true if two invocations made the same changes, and had the same effects and trap.
bool have_same_result(const EvidenceRecord& one, const EvidenceRecord& other) {
  if (one.bytes == other.bytes && std::memcmp(&one, &other, one.bytes) == 0) return true;
  return one.trap == other.trap && hash_other_parts(one) == hash_other_parts(other) &&
         changed_units(one) == changed_units(other);
}

NodeImage::NodeImage(const Evidence& evidence, const Replayed& replayed, std::uint64_t after_batch)
    : image_(replayed.image.begin(), replayed.image.end()), capacity_bytes_(replayed.capacity_bytes) {
  image_.resize(std::max(image_.size(), unrecorded_prefix_bytes));
  std::vector<const EvidenceRecord*> earlier;
  for (const EvidenceRecord& record : evidence.records()) {
    if (record.actor() != replayed.actor || record.batch() <= after_batch) continue;
    if (record.info.id >= replayed.before) {
      later_.push_back(&record);
    } else if (record.flags != 0) {
      // The actor stopped, or this record lacks some of the handler's writes. Discard the earlier records, because
      // applying them could put back bytes that this handler has since overwritten.
      earlier.clear();
    } else {
      earlier.push_back(&record);
      for (const EvidencePart& part : record.parts())
        if (part.kind() == EvidencePart::Kind::page_hash) page_hashes_[part.offset()] = part.hash();
    }
  }
  for (const EvidenceRecord* record : earlier) load_new_bytes(*record);
}

bool NodeImage::can_undo_later_writes() const {
  return std::ranges::all_of(later_, [](const EvidenceRecord* record) { return record->flags == 0; });
}

void NodeImage::load_pages(const std::function<bool(std::uint64_t)>& is_wanted) {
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

/// Callback that picks the handler call to examine. Returns the values whose writes should be traced during that call,
/// or null to be asked again before the next handler.
using ChooseValues = std::function<ValueDifferences*(const InvocationId&, const Actor&, const Delivery&)>;

/// Finds the source lines that write selected values. Replays through `batch`, and calls `choose` before the handlers
/// of that batch. For each value that `choose` returns, stores those lines in its `stores` field. The replayer must
/// have one executor. See store_watch.hpp for the side effects on the process.
Result<void> find_stores(Replayer& replayer, std::uint64_t batch, const ChooseValues& choose) {
  LOCKSTEP_TRY(replayer.run_through(batch - 1));
  ValueDifferences* values = nullptr;
  const StoreFinder finder(replayer.execution().host(0), [&](const Invocation& invocation) {
    std::vector<StoreFinder::Range> ranges;
    if (values != nullptr) return ranges;
    values = choose(invocation.info.id, invocation.actor, invocation.delivery);
    if (values == nullptr) return ranges;
    for (ValueDifference& value : *values)
      ranges.push_back({value.offset, value.size, value.kind == ValueDifference::Kind::effect, &value.stores});
    return ranges;
  });
  return replayer.run_through(batch);
}

using RecordPair = std::array<const EvidenceRecord*, 2>;

/// Returns false if an invoked actor got different requests or answers on the two nodes.
bool have_same_input(const RecordPair& records) {
  std::array<std::uint64_t, 2> hashes{};
  for (std::size_t side = 0; side < 2; ++side)
    for (const EvidencePart& part : records[side]->parts())
      if (part.kind() == EvidencePart::Kind::input_hash) hashes[side] = part.hash();
  return hashes[0] == hashes[1];
}

/// Finds the first batch in `range` in which the two nodes recorded different handler results, and returns the
/// invocations of that batch that differ. An invoked actor that differs although its input is equal is a cause. It then
/// replaces the earlier handlers of its transaction, which may only have used its answer.
std::map<InvocationId, RecordPair> differing_invocations(const Evidence& one, const Evidence& other, BatchRange range) {
  std::map<InvocationId, const EvidenceRecord*> of_one;
  for (const EvidenceRecord& record : one.records())
    if (record.is_invocation() && range.contains(record.batch())) of_one[record.info.id] = &record;
  std::map<InvocationId, RecordPair> found;
  std::vector<InvocationId> suspects;  // The records of the current transaction that are not known to be causes.
  for (const EvidenceRecord& record : other.records()) {
    const bool is_invoked = record.info.kind == InvocationKind::invoked;
    if (!is_invoked) suspects.clear();
    const auto twin = range.contains(record.batch()) ? of_one.find(record.info.id) : of_one.end();
    if (twin == of_one.end() || twin->second->actor() != record.actor() || have_same_result(*twin->second, record))
      continue;
    if (range.last != record.batch()) {
      range.last = record.batch();
      found.clear();
    }
    const RecordPair& records = found[record.info.id] = {twin->second, &record};
    if (is_invoked && have_same_input(records)) {
      for (const InvocationId& id : suspects) found.erase(id);
    } else {
      suspects.push_back(record.info.id);
    }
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
      if (!candidates.contains(id) || candidates.at(id)[0]->actor() != ShortAddress(actor.address())) return nullptr;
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
    explain(records, replayer_->image(evidence(0).address_of(records[0]->actor())));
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
    const Address actor = evidence(0).address_of(records[0]->actor());
    const InvocationInfo& info = found_.invocation.emplace(records[0]->info);
    found_.actor = directory_.name_of(actor);
    found_.message_type = directory_.decoder().name(info.message_type);
    found_.cause = Bisection::Cause::memory;
    found_.differences = differences_before(records, image);
    if (names_a_field(found_.differences)) return;

    found_.cause = Bisection::Cause::handler;
    if (!have_same_input(records))
      undetermined(
          "could not determine which handler of the transaction diverged first: this actor got different messages on "
          "the two nodes; `replay trace {}` shows who invoked it",
          info.cause_seq);
    auto nodes = node_images(actor, image, info.id);
    for (std::size_t side = 0; side < 2; ++side) nodes[side].load_new_bytes(*records[side]);
    found_.differences = compare_images(directory_, actor, {nodes[0].bytes(), nodes[1].bytes()});
    for (ValueDifference& output : compare_outputs(directory_, *records[0], *records[1]))
      found_.differences.push_back(std::move(output));
  }

  [[nodiscard]] ValueDifferences differences_before(const RecordPair& records, std::span<const std::byte> image) const {
    auto nodes = node_images(evidence(0).address_of(records[0]->actor()), image, records[0]->info.id);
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
    return compare_images(directory_, evidence(0).address_of(records[0]->actor()),
                          {nodes[0].bytes(), nodes[1].bytes()});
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

nlohmann::json value_difference_json(const ValueDifference& value) {
  constexpr std::array kinds{"field", "bytes", "effect", "outcome"};
  nlohmann::json stores = nlohmann::json::array();
  for (const SourceFrame& frame : value.stores)
    stores.push_back({{"function", frame.function}, {"file", frame.file}, {"line", frame.line}});
  return {{"kind", kinds.at(static_cast<std::size_t>(value.kind))},
          {"name", value.name},
          {"a", value.values[0]},
          {"b", value.values[1]},
          {"stores", std::move(stores)}};
}

nlohmann::json bisection_side_json(const Bisection::Side& side) {
  return {{"path", side.path}, {"node", side.node}, {"reproduced", side.is_reproduced}};
}

}  // namespace

ValueDifferences compare_images(const DataDirectory& directory, const Address& actor, ImagePair images) {
  const auto offset = first_unequal_byte(images);
  const StateDescriptor* const descriptor = directory.descriptor_of(actor.type);
  if (!offset || descriptor == nullptr) return {};
  const std::string name = directory.name_of(actor);
  ValueDifferences found;
  try {
    for (const StateDifference& field : diff({*descriptor, images[0]}, {*descriptor, images[1]}, max_compared_fields))
      found.push_back(describe_field(name, field, images));
  } catch (const StateError&) {
    found.clear();
  }
  if (!found.empty()) return found;
  const auto hex = [&](std::size_t side) {
    return fmt::format("{:#04x}", std::to_integer<unsigned>(images[side][*offset]));
  };
  return {{ValueDifference::Kind::bytes,
           fmt::format("byte {} of {} ({})", *offset, name, owner_of_byte(*descriptor, images, *offset)),
           {hex(0), hex(1)},
           *offset,
           1}};
}

ValueDifferences compare_outputs(const DataDirectory& directory, const EvidenceRecord& one,
                                 const EvidenceRecord& other) {
  const auto outcome = [](TrapKind trap) {
    return trap == TrapKind::none ? "committed" : fmt::format("trapped ({})", trap_name(trap));
  };
  if (one.trap != other.trap)
    return {{ValueDifference::Kind::outcome, "outcome", {outcome(one.trap), outcome(other.trap)}}};
  auto left = recorded_effects(one);
  auto right = recorded_effects(other);
  left.resize(std::max(left.size(), right.size()));
  right.resize(left.size());
  for (std::uint64_t i = 0, offset = 0; i < left.size(); offset += effect_bytes(head_of(left[i++]).length)) {
    if (std::ranges::equal(left[i], right[i])) continue;
    const bool is_reply = head_of(left[i].empty() ? right[i] : left[i]).kind == EffectKind::reply;
    return {{ValueDifference::Kind::effect,
             is_reply ? "reply" : "actor message",
             {recorded_effect_text(directory, left[i]), recorded_effect_text(directory, right[i])},
             offset,
             sizeof(EffectHeader::length)}};
  }
  return {};
}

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

void to_json(nlohmann::json& out, const Bisection& found) {
  constexpr std::array causes{"none", "journal", "handler", "memory", "unknown"};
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
                         {"seq", found.invocation->cause_seq},
                         {"type", found.message_type},
                         {"message", found.message}};
  for (const ValueDifference& value : found.differences) out["differences"].push_back(value_difference_json(value));
}

}  // namespace lockstep
