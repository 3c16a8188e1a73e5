// SPDX-License-Identifier: Apache-2.0
#include "replay/divergence/node_image.hpp"

#include <algorithm>
#include <array>
#include <cstring>
#include <set>

namespace lockstep {
namespace {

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
    if (part.kind() > EvidencePart::Kind::effect) hash = xxh3_64(part.data(), hash);
  for (const auto effect : recorded_effects(record)) hash = xxh3_64(effect, hash);
  return hash;
}

}  // namespace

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

}  // namespace lockstep
