// SPDX-License-Identifier: Apache-2.0
#include "replay/core/evidence.hpp"

#include <fmt/format.h>
#include <gnu/libc-version.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <map>
#include <ranges>
#include <thread>

#include "base/aligned_buffer.hpp"
#include "cluster/transport/build_id.hpp"

namespace lockstep {
namespace {

bool is_well_formed(const EvidencePart& part) {
  const std::size_t bytes = part.data().size();
  switch (part.kind()) {
    case EvidencePart::Kind::step:  // for_each_write() checks the rest.
      return bytes >= unused_step_bytes;
    case EvidencePart::Kind::write:
      return bytes % 32 == 0;
    case EvidencePart::Kind::fill:
    case EvidencePart::Kind::string_key:
    case EvidencePart::Kind::effect:
      return bytes % 16 == 0;
    case EvidencePart::Kind::omitted_effects:
    case EvidencePart::Kind::omitted_writes:
    case EvidencePart::Kind::page_hash:
    case EvidencePart::Kind::actor_hash:
      return bytes == sizeof(std::uint64_t);
    case EvidencePart::Kind::message:
      return part.at <= bytes;
    case EvidencePart::Kind::actor_header:
      return bytes == sizeof(ActorHeader);
    case EvidencePart::Kind::corrupt_page:
      return bytes == 0;
    case EvidencePart::Kind::page:
      return bytes <= page_bytes && part.offset() % page_bytes == 0;
  }
  return false;
}

bool is_well_formed(const EvidenceRecord& record);

template <class Item>
bool are_well_formed(PackedItems<Item> items) {
  for (; !items.rest.empty(); ++items) {
    if (items.rest.size() < sizeof(Item)) return false;
    const std::size_t bytes = (*items).size();
    if (bytes < sizeof(Item) || bytes > items.rest.size() || bytes % 8 != 0 || !is_well_formed(*items)) return false;
  }
  return true;
}

bool is_well_formed(const EvidenceRecord& record) {
  if (record.kind > EvidenceRecord::Kind::save || record.info.kind > InvocationKind::upgrade) return false;
  return are_well_formed(record.parts()) && for_each_write(record, [](std::uint64_t, const std::byte*, auto) {});
}

}  // namespace

bool for_each_write(const EvidenceRecord& record, const WriteVisitor& visit) {
  for (const EvidencePart& part : record.parts()) {
    if (part.kind() == EvidencePart::Kind::fill) visit(part.offset(), nullptr, part.data());
    if (part.kind() == EvidencePart::Kind::write)
      visit(part.offset(), part.data().data(), part.data().subspan(part.data().size() / 2));
    if (part.kind() != EvidencePart::Kind::step) continue;

    const std::uint64_t struct_bytes = part.offset();
    const std::span<const std::byte> data = part.data().subspan(unused_step_bytes);
    const auto entry_at = [&](std::size_t at) { return *reinterpret_cast<const UndoLog::Entry*>(&data[at]); };
    std::size_t old_bytes = struct_bytes;
    std::size_t new_bytes = struct_bytes;
    while (new_bytes % 16 == 0 && old_bytes + new_bytes < data.size()) {
      new_bytes += entry_at(old_bytes).length;
      old_bytes += sizeof(UndoLog::Entry) + entry_at(old_bytes).length;
    }
    if (new_bytes % 16 != 0 || old_bytes + new_bytes != data.size()) return false;

    std::span<const std::byte> now = data.subspan(old_bytes);
    const auto visit_next = [&](std::uint64_t offset, std::size_t old_at, std::size_t bytes) {
      visit(offset, data.data() + old_at, now.first(bytes));
      now = now.subspan(bytes);
    };
    visit_next(unrecorded_prefix_bytes, 0, struct_bytes);
    for (std::size_t at = struct_bytes; at != old_bytes; at += entry_at(at).size())
      visit_next(entry_at(at).offset(), at + sizeof(UndoLog::Entry), entry_at(at).length);
  }
  return true;
}

std::vector<std::span<const std::byte>> recorded_effects(const EvidenceRecord& record) {
  std::vector<std::span<const std::byte>> effects;
  for (const EvidencePart& part : record.parts()) {
    if (part.kind() != EvidencePart::Kind::effect) continue;
    for (auto rest = part.data(); rest.size() >= sizeof(EffectHeader); rest = rest.subspan(effects.back().size()))
      effects.push_back(rest.first(std::min(rest.size(), reinterpret_cast<const EffectHeader*>(rest.data())->size())));
  }
  return effects;
}

const EvidencePart* find_part(const EvidenceRecord& record, EvidencePart::Kind kind) {
  for (const EvidencePart& part : record.parts())
    if (part.kind() == kind) return &part;
  return nullptr;
}

Evidence::Evidence(std::uint64_t node, std::string description, std::span<const RecordedEvidence> rings) {
  description.resize(round_up(description.size(), 8), '\n');
  EvidenceHeader head{
      .host_bytes = static_cast<std::uint32_t>(description.size()), .node = node, .last_batch = UINT64_MAX};
  std::vector<std::span<const std::byte>> pieces{object_bytes(head), std::as_bytes(std::span(description))};
  for (const RecordedEvidence& ring : rings) {
    head.first_batch = std::max(head.first_batch, ring.first_batch);
    head.last_batch = std::min(head.last_batch, ring.last_batch);
    for (const auto chunk : ring.chunks) pieces.push_back(chunk);
    pieces.emplace_back(ring.pages);
  }
  std::size_t total = 0;
  for (const auto piece : pieces) total += piece.size();
  file_.reserve(total);
  for (const auto piece : pieces) file_.append_range(piece);
  reinterpret_cast<EvidenceHeader*>(file_.data())->checksum = xxh3_128(bytes().subspan(sizeof(Digest)));
  index_keys();
}

Address Evidence::address_of(const ShortAddress& actor) const {
  const auto found = string_keys_.find(actor);
  return {actor.type, 0, actor.key, found != string_keys_.end() ? found->second : StringKey{}};
}

void Evidence::index_keys() {
  for (const EvidenceRecord& record : records()) {
    for (const EvidencePart& part : record.parts())
      if (part.kind() == EvidencePart::Kind::string_key)
        string_keys_[record.actor()] = StringKey::from_stored(part.data());
  }
}

Result<Evidence> Evidence::decode(std::vector<std::byte> file) {
  constexpr EvidenceHeader expected;
  if (file.size() < sizeof expected) return fail(ErrorCode::corrupt, "the file is truncated");
  Evidence evidence(std::move(file));
  const EvidenceHeader& head = evidence.header();
  if (head.file_magic != expected.file_magic || head.checksum != xxh3_128(evidence.bytes().subspan(sizeof(Digest))))
    return fail(ErrorCode::corrupt, "the checksum does not match");
  if (head.version != expected.version)
    return fail(ErrorCode::incompatible, fmt::format("the file has version {}, but this program reads version {}",
                                                     head.version, expected.version));
  if (head.host_bytes % 8 != 0 || head.host_bytes > evidence.bytes().size() - sizeof head ||
      !are_well_formed(evidence.records()))
    return fail(ErrorCode::corrupt, "a record is malformed");
  evidence.index_keys();
  return evidence;
}

std::string describe_host() {
  std::string text = fmt::format("build={}\nC library={}\nCPU count={}\n", cluster::own_build().text(),
                                 ::gnu_get_libc_version(), std::thread::hardware_concurrency());
  for (char** each = environ; *each != nullptr; ++each) {
    const std::string_view variable = *each;
    text += fmt::format("${}={:04x}\n", variable.substr(0, variable.find_first_of("=\n")),
                        xxh3_64(std::as_bytes(std::span(variable)), 0) >> 48U);
  }
  return text;
}

std::vector<std::string> host_differences(std::string_view one, std::string_view other) {
  std::map<std::string_view, std::array<std::string_view, 2>> lines;
  for (std::size_t side = 0; side < 2; ++side) {
    for (const auto range : std::views::split(side == 0 ? one : other, '\n')) {
      const std::string_view line(range.begin(), range.end());
      lines[line.substr(0, line.find('='))][side] = line;
    }
  }
  std::vector<std::string> names;
  for (const auto& [name, both] : lines)
    if (both[0] != both[1]) names.emplace_back(name);
  return names;
}

}  // namespace lockstep
