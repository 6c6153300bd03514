//! ioctl(2): flags of chattr(1), in both of the forms that programs use. Newer kernels always ask in the second one
//! before they set any.

use super::{parts, refuse};
use crate::fuse::kernel::abi::{Fields, Short, ioctl};
use crate::fuse::kernel::decode::IoctlIn;
use crate::fuse::kernel::encode::ioctl_out;
use crate::fuse::kernel::run::{Class, Job};
use crate::fuse::kernel::server::KernelServer;
use fusefs_types::{
    Ino,
    attr::inode_flags::{APPEND, IMMUTABLE, NOATIME, NODUMP},
};
use std::sync::Arc;

/// Each flag, and its number in `struct fsxattr`.
const EXTENDED: [(u32, u32); 4] = [(IMMUTABLE, 0x08), (APPEND, 0x10), (NOATIME, 0x40), (NODUMP, 0x80)];

fn to_extended(flags: u32) -> u32 {
    EXTENDED.iter().filter(|(flag, _)| flags & flag != 0).fold(0u32, |all, (_, bit)| all | bit)
}

/// All bits for a flag that has no other number, so that it is refused.
fn from_extended(bits: u32) -> u32 {
    let known = EXTENDED.iter().filter(|(_, bit)| bits & bit != 0);
    let (flags, found) = known.fold((0u32, 0u32), |(flags, found), (flag, bit)| (flags | flag, found | bit));
    if found == bits { flags } else { u32::MAX }
}

/// What a program sets: flags, and the project if it says one.
fn wanted(args: &IoctlIn<'_>) -> Result<(u32, Option<u32>), Short> {
    let mut f = Fields(args.data);
    if args.command != ioctl::SET_FSXATTR {
        return Ok((f.u32()?, None));
    }
    let flags = from_extended(f.u32()?);
    f.skip(8)?;
    Ok((flags, Some(f.u32()?)))
}

pub(super) fn ioctl(server: &Arc<KernelServer>, job: Job, ino: Ino, args: &IoctlIn<'_>) {
    let ((vfs, rq), room) = (parts(server, &job), args.room as usize);
    let extended = args.command == ioctl::GET_FSXATTR;
    if extended || ioctl::GET_FLAGS.contains(&args.command) {
        let work = async move { vfs.inode_flags(&rq, ino).await };
        return server.run(job, Class::Query, work, move |reply, r| {
            reply.result(r.map(|(flags, project)| {
                if extended { ioctl_out(&[to_extended(flags), 0, 0, project], room) } else { ioctl_out(&[flags], room) }
            }))
        });
    }
    if args.command != ioctl::SET_FSXATTR && !ioctl::SET_FLAGS.contains(&args.command) {
        return refuse(server, job, libc::ENOTTY);
    }
    let Ok((flags, project)) = wanted(args) else { return refuse(server, job, libc::EINVAL) };
    let work = async move { vfs.set_inode_flags(&rq, ino, flags, project).await };
    server.run(job, Class::Definite, work, move |reply, r| reply.result(r.map(|()| ioctl_out(&[], room))));
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::attr::inode_flags::ALL;

    #[test]
    fn each_flag_has_two_numbers_and_others_are_refused() {
        for flags in (0..=ALL).filter(|flags| flags & !ALL == 0) {
            assert_eq!(from_extended(to_extended(flags)), flags);
        }
        assert_eq!((to_extended(ALL).count_ones(), from_extended(0x08 | 0x20)), (4, u32::MAX));
        let data: Vec<u8> = [0x18u32, 1, 2, 7, 0, 0, 0].iter().flat_map(|word| word.to_ne_bytes()).collect();
        let set = |command, data| wanted(&IoctlIn { command, room: 0, data });
        assert_eq!(set(ioctl::SET_FSXATTR, &data[..]), Ok((IMMUTABLE | APPEND, Some(7))));
        assert_eq!(set(ioctl::SET_FLAGS[0], &data[..4]), Ok((0x18, None)));
        assert_eq!(set(ioctl::SET_FSXATTR, &data[..8]), Err(Short));
    }
}
