// SPDX-License-Identifier: Apache-2.0
#include "journal/disk/file_contents.hpp"

#include <algorithm>
#include <cstring>

#include "base/aligned_buffer.hpp"
#include "journal/disk/disk.hpp"

namespace lockstep {

std::size_t read_past_errors(Disk& disk, FileId file, std::uint64_t offset, std::span<std::byte> into) {
  if (const auto got = disk.read(file, offset, into)) return *got;
  const std::uint64_t file_bytes = disk.size(file).value_or(UINT64_MAX);
  std::size_t done = 0;
  while (done < into.size() && offset + done < file_bytes) {
    const std::uint64_t at = offset + done;
    const auto sector = into.subspan(done, std::min(disk_block_bytes - at % disk_block_bytes, into.size() - done));
    const auto got = disk.read(file, at, sector);
    if (!got) std::memset(sector.data(), unreadable_fill, sector.size());
    done += got ? *got : std::min<std::uint64_t>(sector.size(), file_bytes - at);
    if (got && *got < sector.size()) break;
  }
  return done;
}

namespace {

constexpr std::size_t copy_piece_bytes = std::size_t{128} << 10;

enum class ReadErrors { reject, pass };

Result<void> copy(Disk& disk, const std::string& from, const std::string& directory, const std::string& name,
                  ReadErrors errors) {
  const std::string copy_path = directory + "/" + name;
  static_cast<void>(disk.remove(copy_path));  // An interrupted attempt may have left this file.
  auto source = LOCKSTEP_TRY(disk.open(from, OpenMode::read));
  auto to = disk.open(copy_path, OpenMode::create_direct);
  Result<void> result;
  if (!to) result = std::unexpected(to.error());
  AlignedBuffer piece(copy_piece_bytes);
  std::uint64_t offset = 0;
  while (result) {
    const Result<std::size_t> got = errors == ReadErrors::pass ? read_past_errors(disk, source, offset, piece.span())
                                                               : disk.read(source, offset, piece.span());
    if (!got) result = std::unexpected(got.error());
    if (!got || *got == 0) break;
    const std::size_t whole_blocks = round_up_to_block(*got);
    std::memset(piece.data() + *got, 0, whole_blocks - *got);
    result = disk.write(*to, offset, piece.span().first(whole_blocks));
    offset += *got;
  }
  if (result) result = disk.truncate(*to, offset);
  if (result) result = disk.sync(*to);
  if (result) result = disk.sync_directory(directory);
  disk.close(source);
  if (to) disk.close(*to);
  if (!result) static_cast<void>(disk.remove(copy_path));  // Discard the partial copy.
  return result;
}

}  // namespace

Result<void> copy_file(Disk& disk, const std::string& from, const std::string& directory, const std::string& name) {
  return copy(disk, from, directory, name, ReadErrors::reject);
}

Result<void> copy_corrupt_file(Disk& disk, const std::string& from, const std::string& directory,
                               const std::string& name) {
  return copy(disk, from, directory, name, ReadErrors::pass);
}

Result<bool> same_content(Disk& disk, const std::string& one, const std::string& other) {
  const auto first = LOCKSTEP_TRY(OwnedFile::open(disk, one, OpenMode::read));
  const auto second = LOCKSTEP_TRY(OwnedFile::open(disk, other, OpenMode::read));
  AlignedBuffer left(copy_piece_bytes);
  AlignedBuffer right(copy_piece_bytes);
  bool same = true;
  for (std::uint64_t offset = 0; same; offset += left.size()) {
    const std::size_t got = read_past_errors(disk, first.id(), offset, left.span());
    same = got == read_past_errors(disk, second.id(), offset, right.span()) &&
           std::memcmp(left.data(), right.data(), got) == 0;
    if (got < left.size()) break;
  }
  return same;
}

}  // namespace lockstep
