// SPDX-License-Identifier: Apache-2.0
#include "cluster/transport/build_id.hpp"

#include <elf.h>
#include <fcntl.h>
#include <fmt/format.h>
#include <link.h>
#include <sys/mman.h>
#include <sys/stat.h>

#include <algorithm>
#include <bit>
#include <cstddef>
#include <cstring>
#include <span>

#include "base/descriptor.hpp"
#include "lockstep/detail/digest.hpp"

namespace lockstep::cluster {

namespace {

/// Searches an ELF note segment for the GNU build ID. Each note is a header, a padded name and a padded descriptor.
bool find_in_notes(std::span<const std::byte> notes, std::size_t alignment, BuildId& into) {
  const auto padded = [&](std::size_t bytes) { return (bytes + alignment - 1) / alignment * alignment; };
  while (notes.size() >= sizeof(ElfW(Nhdr))) {
    ElfW(Nhdr) note;
    std::memcpy(&note, notes.data(), sizeof note);
    const std::size_t name_at = sizeof note;
    const std::size_t id_at = padded(name_at + note.n_namesz);
    const std::size_t end = padded(id_at + note.n_descsz);
    if (id_at + note.n_descsz > notes.size()) return false;
    if (note.n_type == NT_GNU_BUILD_ID && note.n_namesz == sizeof ELF_NOTE_GNU &&
        std::memcmp(notes.data() + name_at, ELF_NOTE_GNU, sizeof ELF_NOTE_GNU) == 0) {
      std::memcpy(into.bytes, notes.data() + id_at, std::min<std::size_t>(note.n_descsz, sizeof into.bytes));
      return true;
    }
    notes = notes.subspan(std::min(end, notes.size()));
  }
  return false;
}

/// Callback for dl_iterate_phdr(3). The first object is the executable, and returning 1 stops the iteration.
int find_in_program(dl_phdr_info* program, std::size_t, void* into) {
  for (const ElfW(Phdr) & segment : std::span(program->dlpi_phdr, program->dlpi_phnum)) {
    if (segment.p_type != PT_NOTE) continue;
    // The dynamic linker reports addresses as integers.
    const auto* const notes = reinterpret_cast<const std::byte*>(program->dlpi_addr + segment.p_vaddr);
    if (find_in_notes({notes, segment.p_memsz}, segment.p_align == 8 ? 8 : 4, *static_cast<BuildId*>(into))) break;
  }
  return 1;
}

/// Returns zeros if the untrusted `image` is not an ELF file with a build ID.
BuildId find_in_image(std::span<const std::byte> image) {
  const auto holds = [&](std::uint64_t at, std::uint64_t bytes) {
    return at <= image.size() && bytes <= image.size() - at;
  };
  BuildId found;
  ElfW(Ehdr) header;
  if (!holds(0, sizeof header) || std::memcmp(image.data(), ELFMAG, SELFMAG) != 0) return found;
  std::memcpy(&header, image.data(), sizeof header);
  ElfW(Phdr) segment;
  for (std::size_t i = 0; i < header.e_phnum && holds(header.e_phoff, (i + 1) * sizeof segment); ++i) {
    std::memcpy(&segment, image.data() + header.e_phoff + i * sizeof segment, sizeof segment);
    if (segment.p_type != PT_NOTE || !holds(segment.p_offset, segment.p_filesz)) continue;
    if (find_in_notes(image.subspan(segment.p_offset, segment.p_filesz), segment.p_align == 8 ? 8 : 4, found)) break;
  }
  return found;
}

}  // namespace

std::string BuildId::text() const {
  std::string digits;
  for (const std::uint8_t byte : std::span(bytes).first(6)) digits += fmt::format("{:02x}", byte);
  return digits;
}

BuildId build_of(int descriptor) {
  struct stat about{};
  if (::fstat(descriptor, &about) != 0 || about.st_size == 0) return {};
  const auto bytes = static_cast<std::size_t>(about.st_size);
  void* const mapped = ::mmap(nullptr, bytes, PROT_READ, MAP_PRIVATE, descriptor, 0);
  if (mapped == MAP_FAILED) return {};
  const std::span image(static_cast<const std::byte*>(mapped), bytes);
  BuildId build = find_in_image(image);
  if (build == BuildId{}) build = std::bit_cast<BuildId>(xxh3_128(image));
  ::munmap(mapped, bytes);
  return build;
}

const BuildId& own_build() {
  static const BuildId build = [] {
    BuildId found;
    ::dl_iterate_phdr(find_in_program, &found);
    return found == BuildId{} ? build_of(Descriptor(::open("/proc/self/exe", O_RDONLY | O_CLOEXEC)).get()) : found;
  }();
  return build;
}

}  // namespace lockstep::cluster
