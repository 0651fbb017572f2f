//! The actors and supervisors of a supervision tree, by id. The entries are boxed to save memory, because up to half of
//! a hash table's slots are empty.

use super::TreeNode;
use std::collections::HashMap;
use std::ops::Index;

#[derive(Default)]
pub(super) struct SupervisionTreeNodesById(HashMap<u64, Box<TreeNode>>);

impl SupervisionTreeNodesById {
    pub fn get(&self, id: u64) -> Option<&TreeNode> {
        self.0.get(&id).map(|node| &**node)
    }

    pub fn get_mut(&mut self, id: u64) -> Option<&mut TreeNode> {
        self.0.get_mut(&id).map(|node| &mut **node)
    }

    pub fn insert(&mut self, id: u64, node: TreeNode) {
        self.0.insert(id, Box::new(node));
    }

    pub fn remove(&mut self, id: u64) -> Option<Box<TreeNode>> {
        self.0.remove(&id)
    }

    pub fn iter(&self) -> impl Iterator<Item = (u64, &TreeNode)> {
        self.0.iter().map(|(id, node)| (*id, &**node))
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (u64, &mut TreeNode)> {
        self.0.iter_mut().map(|(id, node)| (*id, &mut **node))
    }
}

impl Index<u64> for SupervisionTreeNodesById {
    type Output = TreeNode;

    fn index(&self, id: u64) -> &TreeNode {
        &self.0[&id]
    }
}
