#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# usage: build.sh BUILD OUTPUT
# Implements ./dev package. Packs what `meson install` installs from the directory BUILD, and prints the package's path.
# It checks the package with lintian, and writes the list of components and SHA256SUMS beside it.
# The dependencies are those of the running Debian release, so the package installs only on that release.
set -euo pipefail
umask 022
here=$(dirname "$(readlink -f "$0")")
mkdir -p "$2"
build=$(readlink -f "$1") output=$(readlink -f "$2")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
die() { printf 'package: %s\n' "$*" >&2; exit 1; }

root=debian/lockstep doc=debian/lockstep/usr/share/doc/lockstep
mkdir -p $root/DEBIAN
cp "$here/control" "$here/changelog" debian/
SOURCE_DATE_EPOCH=$(dpkg-parsechangelog -S Timestamp)
export SOURCE_DATE_EPOCH

# An installation is relocatable, so the prefix that BUILD is configured with does not matter.
meson install -C "$build" --no-rebuild --quiet --destdir "$work/stage"
tool=$(find stage -path '*/bin/lockstep')
mv "${tool%/bin/lockstep}" $root/usr
pc=$root/usr/lib/pkgconfig/lockstep.pc
sed -i 's|^prefix=.*|prefix=/usr|' $root/usr/lib/pkgconfig/*.pc
sed -i "s| -L/usr/lib/$(dpkg-architecture -q DEB_HOST_MULTIARCH)||" $pc  # The linker searches that directory anyway.
strip --remove-section=.comment --remove-section=.note $root/usr/bin/lockstep
client=$root/usr/lib/liblockstep_client.so.0
strip --strip-unneeded --remove-section=.comment --remove-section=.note $client
chmod 644 $client
strip --strip-debug --remove-section=.comment --enable-deterministic-archives $root/usr/lib/liblockstep.a

# Debian's libstdc++ is older than the compiler. The tool and the applications load this copy instead.
runtime=/usr/lib/lockstep
install -m 644 "$(g++ -print-file-name=libstdc++.so)" $root$runtime/libstdc++.so.6
strip --strip-unneeded --remove-section=.comment $root$runtime/libstdc++.so.6
patchelf --remove-rpath $root$runtime/libstdc++.so.6 $client
patchelf --set-rpath $runtime $root/usr/bin/lockstep
sed -i "s|^Libs:|& -Wl,-rpath,$runtime|" $pc

version=$(pkg-config --modversion $pc)
[[ $(dpkg-parsechangelog -S Version) == "$version" ]] || die "$here/changelog does not start with version $version; add an entry"
# shellcheck source=/dev/null
version+=$(. /etc/os-release && echo "+${ID/debian/deb}${VERSION_ID:-}")
sed -i "1s/(.*)/($version)/" debian/changelog

mkdir -p $doc/examples $root/usr/share/man/man1
cp -r --no-preserve=mode "$here"/../{container,grafana,kubernetes,prometheus,systemd} $doc/examples
cp $root/usr/share/licenses/lockstep/NOTICE $doc/copyright
install -D -m 644 "$here/lintian-overrides" $root/usr/share/lintian/overrides/lockstep
gzip -9n <debian/changelog >$doc/changelog.gz
gzip -9n <"$here/../../CHANGELOG.md" >$doc/NEWS.gz
for page in lockstep.1 lockstep-flatc.1; do gzip -9n <"$here/$page" >$root/usr/share/man/man1/$page.gz; done

# An application links each library that lockstep.pc requires, so it needs the packages that own their .pc files.
owners=()
for library in $(pkg-config --print-requires $pc | cut -d ' ' -f 1); do
  owner=$(dpkg-query --search "$(readlink -f "$(pkg-config --variable=pcfiledir "$library")/$library.pc")") ||
    die "the library $library is not from a Debian package; install its -dev package and build again"
  owners+=("${owner%%:*}")
done
dpkg-shlibdeps --ignore-missing-info $root/usr/bin/lockstep $client
echo "liblockstep_client 0 lockstep (>= $version)" >$root/DEBIAN/shlibs
echo 'activate-noawait ldconfig' >$root/DEBIAN/triggers
dpkg-gencontrol -P$root "-Vpkgconfig:Depends=$(IFS=,; echo "${owners[*]}")"
(cd $root && find usr -type f -print0 | sort -z | xargs -0 md5sum >DEBIAN/md5sums)

package=$output/lockstep_${version}_$(dpkg --print-architecture).deb
dpkg-deb --root-owner-group -Zxz -z2 --build $root "$package" >/dev/null
lintian --fail-on error --allow-root "$package" >&2 || die "lintian has found errors in $package; see its output above"

components=${package%.deb}.cdx.json
python3 -B "$here/components.py" "$package" >"$components"
(cd "$output" && sha256sum "${package##*/}" "${components##*/}" >SHA256SUMS)
echo "$package"
