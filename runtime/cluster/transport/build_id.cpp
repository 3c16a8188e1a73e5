// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/transport/build_id.hpp"

#include <elf.h>
#include <fcntl.h>
#include <fmt/format.h>
#include <link.h>
#include <sys/mman.h>
#include <sys/stat.h>

#include <algorithm>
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
    // The dynamic linker reports addresses as integers. NOLINTNEXTLINE(performance-no-int-to-ptr)
    const auto* const notes = reinterpret_cast<const std::byte*>(program->dlpi_addr + segment.p_vaddr);
    if (find_in_notes({notes, segment.p_memsz}, segment.p_align == 8 ? 8 : 4, *static_cast<BuildId*>(into))) break;
  }
  return 1;
}

/// Hashes the executable. Returns zeros if it cannot be read, so all unreadable executables count as one build.
BuildId digest_of_program() {
  const Descriptor file(::open("/proc/self/exe", O_RDONLY | O_CLOEXEC));
  struct stat about{};
  if (!file.is_open() || ::fstat(file.get(), &about) != 0 || about.st_size == 0) return {};
  const auto bytes = static_cast<std::size_t>(about.st_size);
  void* const mapped = ::mmap(nullptr, bytes, PROT_READ, MAP_PRIVATE, file.get(), 0);
  if (mapped == MAP_FAILED) return {};
  const Digest digest = xxh3_128({static_cast<const std::byte*>(mapped), bytes});
  ::munmap(mapped, bytes);
  BuildId build;
  std::memcpy(build.bytes, &digest, sizeof digest);
  return build;
}

}  // namespace

std::string BuildId::text() const {
  std::string digits;
  for (const std::uint8_t byte : std::span(bytes).first(6)) digits += fmt::format("{:02x}", byte);
  return digits;
}

const BuildId& own_build() {
  static const BuildId build = [] {
    BuildId found;
    ::dl_iterate_phdr(find_in_program, &found);
    return found == BuildId{} ? digest_of_program() : found;
  }();
  return build;
}

}  // namespace lockstep::cluster
